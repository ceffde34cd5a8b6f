"""kuiper clean: remove runs and code that finished jobs have left."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kuiper.cli.options import AsJson, Quiet, Verbose
from kuiper.display.output import fail, note, print_json, span
from kuiper.errors import PartlyDone, UsageError

if TYPE_CHECKING:
    from kuiper.cluster.commands.clean import Removable


def clean(
    older_than: Annotated[
        str, typer.Option(metavar="TIME", help="Minimum time since a run ended: 90s, 30m, 12h, 5d.")
    ] = "7d",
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
    """Remove old runs, locally and on their hosts.

    By default only runs in the folder `logs` are removed; see --log-path and --everywhere.

    The command also removes unused code snapshots from hosts and ends processes left behind by dead jobs. Running jobs
    are not touched.
    """
    from kuiper.cluster.commands.clean import find_removable, remove
    from kuiper.cluster.paths import absolute
    from kuiper.spec.schema import seconds

    if everywhere and log_path is not None:
        raise UsageError(
            f"--everywhere means every log_path, and --log-path {log_path} only that one", "give one of the two"
        )
    folder, age = absolute(log_path or "logs"), seconds(older_than)
    if age is None:
        raise UsageError(f"--older-than {older_than!r} is not a time", "write 90s, 30m, 12h or 5d")
    if not older_than.strip()[-1].isalpha():
        number = older_than.strip()
        raise UsageError(
            f"--older-than {older_than!r} has no unit",
            f"write {number}d (days), {number}h (hours), {number}m (minutes) or {number}s (seconds)",
        )
    found = find_removable(age, None if everywhere else folder)
    if found.other_log_paths and not quiet:
        note(
            f"kept: runs in {', '.join(found.other_log_paths)}, which are not in {folder} (--everywhere includes them)"
        )
    anything = bool(found.runs or found.code or found.leftovers)
    if not as_json and not quiet:
        nothing = "nothing can be removed yet" if found.failures else f"nothing is older than {older_than}"
        print("\n".join(_text(found)) or nothing)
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


def _text(found: Removable) -> Iterator[str]:
    for leftover in found.leftovers:
        pids = ", ".join(map(str, leftover.pids))
        yield f"left over  {leftover.job.job_name} {leftover.job.run_id} on {leftover.host}: pid {pids}"
    for old in found.runs:
        hosts = ", ".join(host_run.address.host for host_run in old.job.host_runs)
        yield (
            f"run        {old.job.job_name} {old.job.run_id}  {old.state}, ended {span(old.age)} ago on "
            f"{hosts}, {old.bytes / 1e6:.1f} MB"
        )
    for code in found.code:
        yield f"code       {code.folder} on {code.address.host}, {code.bytes / 1e6:.1f} MB"
    for host, runs in found.unknown_runs.items():
        named = [f"{run} from {found.submitters[run]}" if run in found.submitters else run for run in runs]
        yield f"(kept: runs on {host} that are not on record here: {', '.join(named)})"


def _data(found: Removable) -> dict[str, Any]:
    return {
        "runs": [{"job_name": old.job.job_name, "run_id": old.job.run_id, "run_dir": str(old.job.run_dir),
                  "state": old.state, "age": old.age, "bytes": old.bytes,
                  "hosts": [host_run.address.host for host_run in old.job.host_runs]} for old in found.runs],
        "code": [{"host": one.address.host, "folder": one.folder, "bytes": one.bytes} for one in found.code],
        "leftovers": [{"job_name": left.job.job_name, "run_id": left.job.run_id, "host": left.host,
                       "pids": left.pids} for left in found.leftovers],
        "strangers": found.unknown_runs, "elsewhere": found.other_log_paths,
    }  # fmt: skip
