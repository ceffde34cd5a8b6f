"""kuiper clean: remove runs and code that finished jobs have left."""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kuiper.cli.options import AsJson, OptionalJobs, Quiet, Verbose
from kuiper.display.output import fail, note, print_json, span
from kuiper.display.wrapping import say
from kuiper.errors import PartlyDone, UsageError
from kuiper.results.notes import first_few

if TYPE_CHECKING:
    from kuiper.cluster.commands.clean import OldRun, Removable
    from kuiper.cluster.runs.ledger import Job


def clean(
    jobs: OptionalJobs = None,
    older_than: Annotated[
        str | None,
        typer.Option(metavar="TIME", help="Minimum time since a run ended: 90s, 30m, 12h, 5d. Without JOB: 7d."),
    ] = None,
    checkpoints: Annotated[
        bool, typer.Option("--checkpoints", help="Remove only the checkpoints of runs that have succeeded.")
    ] = False,
    log_path: Annotated[
        Path | None,
        typer.Option(metavar="FOLDER", show_default="logs", help="Remove only runs in this log_path."),
    ] = None,
    everywhere: Annotated[
        bool, typer.Option("--everywhere", help="Remove runs in every log_path that this user has submitted to.")
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be removed; remove nothing.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Remove without asking.")] = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Remove runs, locally and on their hosts.

    With JOB, its runs are removed, except those that it shares with other jobs or files. Without JOB, old runs
    in the folder `logs` are removed if no latest submit uses them, and they did not succeed, are smoke tests, or were
    repeated with the same settings and code; see --older-than, --log-path and --everywhere.

    The command also removes unused code snapshots from hosts and ends processes left behind by dead jobs. Running jobs
    are not touched.
    """
    from kuiper.cluster.commands.clean import find_checkpoints, find_removable, remove
    from kuiper.cluster.paths import absolute

    if everywhere and log_path is not None:
        raise UsageError(
            f"--everywhere means every log_path, and --log-path {log_path} only that one", "give one of the two"
        )
    if jobs and (everywhere or log_path):
        raise UsageError(f"{jobs[0]} already says which runs to remove", "leave out --log-path and --everywhere")
    if older_than is None:
        older_than = "0s" if jobs else "7d"
    folder, age = absolute(log_path or "logs"), _seconds(older_than)
    find = find_checkpoints if checkpoints else find_removable
    found = find(age, None if everywhere else folder, _own_runs(jobs or (), keeps_shared=not checkpoints))
    if found.other_log_paths and not quiet:
        note(
            f"kept: runs in {', '.join(found.other_log_paths)}, which are not in {folder} (--everywhere includes them)"
        )
    if found.current and not (quiet or as_json):
        names = first_few(list(dict.fromkeys(job.lock for job in found.current)))
        note(f"kept: the current results of {names} (`kuiper clean JOB` removes them)")
    anything = bool(found.runs or found.checkpoints or found.code or found.leftovers)
    if not as_json and not quiet:
        say("\n".join(_text(found)) or _why_nothing(found, checkpoints, older_than))
    elif not dry_run:  # Results are never removed without being named first.
        for old in found.runs:
            note(f"to be removed: {old.job.job_name} {old.job.run_id}  {old.state}")
    asks = anything and not dry_run and not yes and sys.stdin.isatty()
    removed = not dry_run and (yes or (asks and typer.confirm("remove all of these?")))
    failures = list(dict.fromkeys(found.failures + (remove(found) if removed else [])))
    if as_json:
        print_json({**_data(found), "removed": removed, "failures": failures})
    if failures:
        remedy = "correct that, then clean again: it is safe to repeat"
        fail(PartlyDone("\n".join(failures), remedy), as_json)
    if anything and not removed and not dry_run:
        fail(UsageError("nothing was removed", "look at the list with --dry-run, then use --yes"), as_json)


def _seconds(older_than: str) -> float:
    from kuiper.spec.schema import seconds

    age = seconds(older_than)
    if age is None:
        raise UsageError(f"--older-than {older_than!r} is not a time", "write 90s, 30m, 12h or 5d")
    if not older_than.strip()[-1].isalpha():
        number = older_than.strip()
        raise UsageError(
            f"--older-than {older_than!r} has no unit",
            f"write {number}d (days), {number}h (hours), {number}m (minutes) or {number}s (seconds)",
        )
    return age


def _own_runs(words: Sequence[str], keeps_shared: bool) -> list[Job]:
    """Return the runs that some words mean, without those that belong to another job or file, or that one shows."""
    from kuiper.cluster.commands.locate import select, shown_by_others
    from kuiper.cluster.runs.project import is_here

    selections = [select(word, "clean") for word in words]
    for word, job in ((word, selection.jobs[0]) for word, selection in zip(words, selections, strict=True)):
        is_near = is_here(job.paths) or Path.cwd().is_relative_to(job.project.folder)
        if not (is_near or word == job.run_id or Path(word).exists()):
            remedy = f"run this command in {job.project.folder}, or give its spec file or run id"
            raise UsageError(f"{word} is a job of another project", f"nothing was removed; {remedy}")
    shown = shown_by_others(selections) if keeps_shared else {}
    runs: dict[Path, Job] = {}
    for selection in selections:
        for job in filter(selection.owns, selection.jobs):
            if job.run_dir in shown and job.run_id != selection.name:
                note(f"kept: {job.job_name} {job.run_id}, which {shown[job.run_dir]} also shows")
            else:
                runs[job.run_dir] = job
    if selections and not runs:
        ids = first_few([job.run_id for job in selections[0].jobs])
        message = f"all runs of {words[0]} are reused from other jobs or files, or by them"
        raise UsageError(message, f"to remove them all the same, give their ids: {ids}")
    return list(runs.values())


def _text(found: Removable) -> Iterator[str]:
    for leftover in found.leftovers:
        pids = ", ".join(map(str, leftover.pids))
        yield f"left over  {leftover.job.job_name} {leftover.job.run_id} on {leftover.host}: pid {pids}"
    for kind, runs in (("run", found.runs), ("checkpoint", found.checkpoints)):
        for old in runs:
            where = f" on {', '.join(old.hosts)}" if old.hosts else ", only the local copy"
            ended = f"{old.state}, ended {span(old.age)} ago"
            yield f"{kind:<10} {old.job.job_name} {old.job.run_id}  {ended}{where}, {old.bytes / 1e6:.1f} MB"
    for code in found.code:
        yield f"code       {code.folder} on {code.address.host}, {code.bytes / 1e6:.1f} MB"
    for host, ids in found.unknown_runs.items():
        named = [f"{run} from {found.submitters[run]}" if run in found.submitters else run for run in ids]
        yield f"(kept: runs on {host} that are not on record here: {', '.join(named)})"


def _why_nothing(found: Removable, only_checkpoints: bool, older_than: str) -> str:
    if found.failures:
        return "nothing can be removed yet"
    ago = f" {older_than} ago" if _seconds(older_than) else ""
    no_checkpoints = f"no run that has succeeded{ago} has checkpoints to remove"
    return no_checkpoints if only_checkpoints else f"nothing unused is older than {older_than}"


def _data(found: Removable) -> dict[str, Any]:
    return {
        "runs": list(map(_run_data, found.runs)), "checkpoints": list(map(_run_data, found.checkpoints)),
        "code": [{"host": one.address.host, "folder": one.folder, "bytes": one.bytes} for one in found.code],
        "leftovers": [{"job_name": left.job.job_name, "run_id": left.job.run_id, "host": left.host,
                       "pids": left.pids} for left in found.leftovers],
        "strangers": found.unknown_runs, "elsewhere": found.other_log_paths,
    }  # fmt: skip


def _run_data(old: OldRun) -> dict[str, Any]:
    return {
        "job_name": old.job.job_name, "run_id": old.job.run_id, "run_dir": str(old.job.run_dir),
        "state": old.state, "age": old.age, "bytes": old.bytes, "hosts": old.hosts,
    }  # fmt: skip
