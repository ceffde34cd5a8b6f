"""Runs that are missing or failed, and everything that is needed to run the others again."""

import re
from collections import Counter
from collections.abc import Mapping
from functools import cache
from typing import Any

from kuiper._base.secrets import SHOWN_KEYS, masked
from kuiper.analysis.labels import settings, show
from kuiper.analysis.report.document import Grid, Listing
from kuiper.analysis.runs import Run, read_json
from kuiper.analysis.study import Runs, Untuned
from kuiper.cluster.prepare.used_code import code_record
from kuiper.errors import SpecError
from kuiper.results.degraded import degraded_text
from kuiper.results.early_end import early_end_text
from kuiper.results.seeds import UNTUNED
from kuiper.results.variables import without_values
from kuiper.spec import source
from kuiper.spec.schema import SPEC

MOST_SPECS = 3
FIRST_LINE = 240  # characters of an error


def gap_grid(runs: Runs) -> Grid | None:
    """Return the cells without a result, with the first error of each; None where every cell has one."""
    axes = [axis for axis, values in runs.axes.items() if len(values) > 1]
    rows = [
        [*(gap.get(axis, "") for axis in axes), UNTUNED if isinstance(gap, Untuned) else "not run", ""]
        for gap in runs.gaps
    ]
    for run in runs:
        state, reason = run.state.lower(), masked(first_error(run))
        if run.state in ("SUCCEEDED", ""):
            if run.diverged is None and not run.degraded:
                continue
            state = "degraded" if run.diverged is None else "diverged"
        if not reason and run.diverged is not None:
            reason = f"at {run.unit} {run.diverged}"
        elif not reason and run.degraded:
            lost = degraded_text(run.degraded, run.unit).removeprefix("degraded: ")
            reason = f"{lost} (the process {run.degraded[0]['reason']})"
        rows.append([*(runs.axis(run, axis) for axis in axes), state, reason])
    if not rows:
        return None
    degraded = ", are degraded" if any(run.degraded for run in runs) else ""
    stopped = ", were stopped" if any(run.state == "STOPPED" for run in runs) else ""
    total = len(runs) + len(runs.gaps)
    caption = f"{len(rows)} of {total} runs failed, diverged{stopped}{degraded} or are missing."
    return Grid.plain([*axes, "state", "first error"], rows, caption, keys=len(axes))


def first_error(run: Run) -> str:
    """Return the first error of a run that did not succeed, in a line; "" where none is on record."""
    if run.state in ("SUCCEEDED", ""):
        return ""
    ended = [read_json(path) for path in sorted(run.folder.glob("*/exit.json"))]
    said = [str(each["first_error"]) for each in ended if each.get("first_error")]
    final = read_json(run.folder / "job.json").get("final")
    said.append(str(final.get("reason") or "") if isinstance(final, dict) else "")
    text = " ".join(without_values(next(filter(None, said), ""), run._resolved or run.config).split())
    return text if len(text) <= FIRST_LINE else f"{text[:FIRST_LINE]}…"


def environment_grid(runs: Runs) -> Grid | None:
    """Return the environments that the runs had; None if none is on record."""
    found: Counter[tuple[str, ...]] = Counter()
    for run in runs:
        if read := read_json(run.folder / "environment.json"):
            project_git = code_record(run.folder).get("project_git") or {}
            found[run.program, *_described(read, run.config["job"], project_git)] += 1
    if not found:
        return None
    header = ["runs", "code", "commit", "project commit", "machine", "device", "Python", "torch", "NumPy", "Kuiper"]
    rows = [[str(count), *key[1:]] for key, count in found.items()]
    caption = "Environments of the runs. Code is the digest of the files that they ran."
    return Grid.plain(header, rows, caption)


def _commit(git: Mapping[str, Any]) -> str:
    return str(git.get("commit") or "–")[:12] + (", changed" if git.get("modified") else "")


def _described(read: Mapping[str, Any], job: Mapping[str, Any], project_git: Mapping[str, Any]) -> tuple[str, ...]:
    packages, git = read.get("packages") or {}, read.get("git") or job.get("git") or {}
    machine = f"{read.get('cpu') or '?'}, {read.get('cores') or '?'} cores"
    versions = (packages.get(name) or "–" for name in ("torch", "numpy", "kuiper"))
    return (
        str(read.get("code") or job.get("code") or "–"), _commit(git), _commit(project_git), machine,
        str(read.get("device") or "–"), str(read.get("python") or "–"), *map(str, versions),
    )  # fmt: skip


def spec_listings(runs: Runs) -> list[Listing]:
    """Return the experiments of the specs."""
    texts, shown = dict[str, str](), cache(_shown)  # The runs of a study share a spec.
    for run in runs:
        path = run.folder / "spec.yml"
        if path.is_file():
            texts.setdefault(shown(path.read_text(errors="replace")), str(run.config["job"]["job_name"]))
    listings = [Listing(f"Spec of {name}" if len(texts) > 1 else "Spec", text) for text, name in texts.items()]
    return listings[:MOST_SPECS]


def shared_settings(runs: Runs) -> Listing:
    """Return the resolved settings that are equal in all runs, a line each."""
    found = [settings({"processes": (), **run.config}) if run.config["conf"] else {} for run in runs]
    shared = {
        key: value for key, value in found[0].items()
        if not key.startswith("job.") and all(key in one and one[key] == value for one in found[1:])
    }  # fmt: skip
    return Listing("Settings of all runs", "\n".join(f"{key}: {show(value)}" for key, value in shared.items()))


def _shown(spec: str) -> str:
    """Return the keys of a spec and the options below it that others may see, without comments and secrets."""
    text, _, options = spec.partition("\n# Submitted with\n")
    try:
        data = source.parse(text, "spec.yml").data
    except SpecError:  # The file has been damaged since.
        return ""
    hidden = re.compile(rf"\b({'|'.join(SPEC.keys() - SHOWN_KEYS)})\b")
    lines = [masked(line) for line in options.splitlines() if not hidden.search(line.partition("=")[0])]
    shown = source.dump(masked({key: value for key, value in data.items() if key in (*SHOWN_KEYS, "defaults")}))
    return "\n".join([shown, "# Submitted with", *lines]) if lines else shown


def runs_grid(runs: Runs) -> Grid:
    """Return every run with its id, state and last score."""
    axes = [axis for axis, values in runs.axes.items() if len(values) > 1]
    rows = []
    for run in runs:
        score = run.score.text(run.values[-1]) if run.values else "–"
        name = str(run.config["job"].get("run_id") or run.name)
        marks = (run.state or "–").lower(), "degraded" * bool(run.degraded), early_end_text(run.early_end, run.unit)
        state = ", ".join(filter(None, [*marks, *run.caveats]))
        rows.append([name, *(runs.axis(run, axis) for axis in axes), state, score])
    return Grid.plain(["run", *axes, "state", runs.score.label], rows, f"All runs: {len(runs)}.")
