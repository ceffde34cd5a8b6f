"""kuiper list: show the jobs on record."""

from collections.abc import Mapping, Sequence, Set
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kuiper.cli.options import AsJson, Quiet, Verbose
from kuiper.display.output import age, console, job_json, marks_text, note, print_json, score_text, short
from kuiper.errors import KuiperError

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.runs.states import JobStatus

LIMIT = 20
NARROW = 100


def list_jobs(
    limit: Annotated[int, typer.Option("--limit", "-n", min=1, metavar="N", help="Show N jobs or studies.")] = LIMIT,
    every: Annotated[bool, typer.Option("--all", "-a", help="Show all runs, also those of studies.")] = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """List jobs, newest first, and this project's before others.

    A study is one line, which counts the newest run of each of its jobs. --all, --json and -q list single runs, and
    -q prints only their ids.
    """
    from kuiper.cluster.runs.ledger import damage_of, damaged, jobs
    from kuiper.cluster.runs.project import is_here
    from kuiper.cluster.runs.watch import observe

    known = jobs()
    elsewhere = {job.run_dir for job in known if not is_here(job.paths)}
    ordered = sorted(known, key=lambda job: job.run_dir not in elsewhere)[::-1]
    entries = [[job] for job in ordered] if every or as_json or quiet else _with_studies(ordered)
    shown = entries[: None if every else limit]
    for path in damaged(known):
        note(f"{damage_of(path)}: that run is not listed")
    if len(shown) < len(entries) and not quiet:
        note(f"the newest {len(shown)} of {len(entries)}: -n N shows more, and `kuiper list --all` every run")
    seen = [job for entry in shown for job in entry]
    statuses = observe(seen)
    if as_json:
        print_json([*map(job_json, seen, statuses)])
    elif quiet:
        print("\n".join(job.run_id for job in seen))
    elif seen:
        _print_table(shown, {job.run_dir: status for job, status in zip(seen, statuses, strict=True)}, elsewhere)
    else:
        note("nothing has been submitted yet: `kuiper submit conf.yml`")


def _with_studies(jobs: Sequence[Job]) -> list[list[Job]]:
    """Return the runs of each line: a single run, or the newest run of each job of a study. `jobs` are newest first."""
    entries: dict[tuple[Path, bool], dict[str, Job]] = {}
    for job in jobs:
        folder = job.paths.log_path / job.series if job.series else job.run_dir
        entries.setdefault((folder, job.smoke), {}).setdefault(job.job_name, job)
    return [[*runs.values()] for runs in entries.values()]


def _print_table(entries: Sequence[Sequence[Job]], status_of: Mapping[Path, JobStatus], elsewhere: Set[Path]) -> None:
    from kuiper.display.fitted_table import FittedTable

    newest = [entry[0] for entry in entries]
    has_modes = console().width >= NARROW or any(job.smoke for job in newest)
    columns = "job", "run id", "state", "submitted", *["mode"] * has_modes, "score"
    table, below = FittedTable(*columns, box=None, pad_edge=False), {}
    details = _differences([entry[0] for entry in entries if len(entry) == 1])
    for row, (job, entry) in enumerate(zip(newest, entries, strict=True)):
        name, run, state, score = _texts(entry, [status_of[one.run_dir] for one in entry])
        table.add_row(name, run, state, age(job.created) + job.from_submitter, *[job.shown_mode] * has_modes, score)
        project = f"in {short(job.project.folder)}" if job.run_dir in elsewhere else ""
        below[row] = f"{project}  {details.get(job.run_dir, '')}".strip()
    table.below = {row: text for row, text in below.items() if text}
    console().print(table)


def _texts(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> tuple[str, str, str, str]:
    """Return the name, run id, state and score of a run, or their counterparts for a study."""
    from kuiper.cluster.runs.ledger import unit_of
    from kuiper.display.cells import counted_marks, states_text, without_held

    job, status = jobs[0], statuses[0]
    if jobs[1:]:
        count = f"{len(without_held(jobs, statuses))} jobs"
        return job.series, count, states_text(jobs, statuses), ", ".join(counted_marks(statuses))
    marks = marks_text(status) and marks_text(status, unit_of(job))  # The unit takes a YAML parser.
    score = ", ".join(filter(None, [score_text(status.evaluation or {}), marks]))
    return job.job_name, job.run_id, status.state.value, score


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
    except KuiperError, KeyError, TypeError, AttributeError:  # A configuration is missing or damaged.
        return [{} for _ in jobs]
