"""kuiper list: show the jobs on record."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kuiper.cli.options import AsJson, Quiet, Verbose
from kuiper.display.output import COLOURS, age, console, job_json, marks_text, note, print_json, score_text, short
from kuiper.errors import KuiperError

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job

LIMIT = 20
NARROW = 100


def list_jobs(
    limit: Annotated[int, typer.Option("--limit", "-n", min=1, metavar="N", help="Show N runs.")] = LIMIT,
    every: Annotated[bool, typer.Option("--all", "-a", help="Show all runs.")] = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """List jobs, newest first, and this project's before others.

    -q prints only run ids.
    """
    from kuiper.cluster.runs.ledger import damage_of, damaged, jobs
    from kuiper.cluster.runs.project import is_here
    from kuiper.cluster.runs.watch import observe

    known = jobs()
    elsewhere = {job.run_dir for job in known if not is_here(job.paths)}
    seen = sorted(known, key=lambda job: job.run_dir not in elsewhere)[::-1][: None if every else limit]
    for path in damaged(known):
        note(f"{damage_of(path)}: that run is not listed")
    if len(seen) < len(known) and not quiet:
        note(f"the newest {len(seen)} of {len(known)} runs: `kuiper list --all` shows all, -n N another number")
    statuses = observe(seen)
    if as_json:
        print_json([job_json(job, status) for job, status in zip(seen, statuses, strict=True)])
        return
    if quiet:
        print("\n".join(job.run_id for job in seen))
        return
    if not seen:
        note("nothing has been submitted yet: `kuiper submit conf.yml`")
        return
    from rich.text import Text

    from kuiper.display.fitted_table import FittedTable

    is_wide = console().width >= NARROW
    has_others = is_wide and seen[-1].run_dir in elsewhere
    has_modes = is_wide or any(job.smoke for job in seen)
    columns = "job", "run id", "state", "submitted", *["mode"] * has_modes, "score", *["project"] * has_others
    table = FittedTable(*columns, box=None, pad_edge=False)
    for job, status in zip(seen, statuses, strict=True):
        state = Text(status.state.value, COLOURS.get(status.state.value, ""))
        score = score_text(status.evaluation or {})
        if marks_text(status):
            from kuiper.cluster.runs.ledger import unit_of

            score = ", ".join(filter(None, [score, marks_text(status, unit_of(job))]))
        project = [Text(short(job.project.folder))] if has_others and job.run_dir in elsewhere else []
        submitted = age(job.created) + job.from_submitter
        table.add_row(job.job_name, job.run_id, state, submitted, *[job.shown_mode] * has_modes, score, *project)
    details = _differences(seen)
    for job in seen:
        if job.run_dir in elsewhere and not is_wide:  # There is no room for its column.
            details[job.run_dir] = f"in {short(job.project.folder)}  {details.get(job.run_dir, '')}".rstrip()
    table.below = {row: Text(text, "dim") for row, job in enumerate(seen) if (text := details.get(job.run_dir))}
    console().print(table)


def _differences(jobs: Sequence[Job]) -> dict[Path, str]:
    """Return the spec file and the settings that tell each run from the others of its name, by run directory."""
    from kuiper.cluster.runs.project import is_here, spec_file_of

    by_name: dict[Path, list[Job]] = {}
    for job in jobs:
        if not job.smoke:
            by_name.setdefault(job.run_dir.parent, []).append(job)
    texts = {}
    for runs in (runs for runs in by_name.values() if runs[1:]):
        files = [spec_file_of(job.paths) for job in runs]
        for job, file, settings in zip(runs, files, _differing_settings(runs), strict=True):
            words = []
            if file and len(set(files)) > 1:
                words.append(short(file) if is_here(job.paths) else file.name)
            texts[job.run_dir] = "  ".join([*words, *(f"{key}={value}" for key, value in settings.items())])
    return texts


def _differing_settings(jobs: Sequence[Job]) -> list[dict[str, str]]:
    from kuiper.analysis.cells import cells  # These import YAML.
    from kuiper.cluster.runs.ledger import config_of

    try:
        return cells([config_of(job) for job in jobs])
    except (KuiperError, KeyError, TypeError, AttributeError):  # A configuration is missing or damaged.
        return [{} for _ in jobs]
