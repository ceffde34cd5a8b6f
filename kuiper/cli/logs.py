"""kuiper logs: show the logs of a job's processes."""

import re
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from kuiper.cli.options import AsJson, JobKey, Quiet, Verbose
from kuiper.display.called import as_called
from kuiper.display.notices import HostNotices, leave, tell_copies
from kuiper.display.output import fail, note, print_json
from kuiper.display.wrapping import wrapped
from kuiper.errors import PartlyDone, UsageError
from kuiper.results.early_end import is_held

if TYPE_CHECKING:
    from kuiper.cluster.commands.logs import Line, Reader
    from kuiper.cluster.runs.ledger import Job

REFRESH = 0.5
RECONNECT_TIMEOUT = 30.0
"""Seconds that a host has to come back once the job has ended."""


def logs(
    job: JobKey,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Show new lines until the job ends.")] = False,
    rank: Annotated[int | None, typer.Option("--rank", min=0, help="Show only this process; 0 is ps.")] = None,
    grep: Annotated[str | None, typer.Option(metavar="REGEX", help="Show only lines that match.")] = None,
    errors: Annotated[
        bool, typer.Option("--errors", help="Show only errors, with the lines around them, earliest first.")
    ] = False,
    phases: Annotated[
        bool, typer.Option("--phases", help="Show each process's mean time per phase of a step.")
    ] = False,
    as_json: AsJson = False,
    quiet: Quiet = False,
    verbose: Verbose = False,
) -> None:
    """Show the logs of all processes, merged by time.

    Each line starts with the name of its process; -q omits it. With -f, an unreachable host is reported and its lines
    follow when it is back. --grep with --errors shows the errors that have a matching line nearby.

    Nested values are left out. --json prints whole records, one object per line: time (Unix seconds, null before the
    first known time), job_name, process, error (true for lines of an error), and either the record's own keys or msg.

    --phases prints a table instead: each process's mean wall time per step and per phase, excluding the first two steps
    after a start. "other" is the remainder, which for a worker includes waiting for the next model. With --json it
    prints one object per process.
    """
    from kuiper.cli.phases import show_phases
    from kuiper.cluster.commands.locate import select
    from kuiper.cluster.commands.logs import ErrorExcerpts, merge_new, merged_errors, read_new, readers

    found = [one for group in select(job).groups() for one in group]
    if rank is not None and rank >= len(found[0].processes):
        raise UsageError(f"--rank {rank}: no such process", f"give one of 0 to {len(found[0].processes) - 1}")
    if phases:
        if follow or grep is not None or errors:
            raise UsageError("--phases shows no lines of the logs", "leave out --follow, --grep and --errors")
        show_phases(found, rank, as_json)
        return
    matches = _matcher(grep or "")
    sources = [source for one in found for source in readers(one, rank)]
    show = _lines(len(found) > 1, sources, quiet, as_json)
    excerpts, has_printed = [ErrorExcerpts() for _ in sources], False

    def print_new(is_last: bool) -> None:
        nonlocal has_printed
        if errors:
            parts = [one.pick(lines) for one, lines in zip(excerpts, read_new(sources, is_last), strict=True)]
            for excerpt in (each for each in merged_errors(parts) if any(map(matches, each))):
                if has_printed and not as_json:
                    print()
                has_printed = True
                for line in excerpt:
                    show(line)
        else:
            for line in filter(matches, merge_new(sources, whole=is_last)):
                show(line)
        _say_gaps(sources)

    if follow:
        _follow(found, sources, print_new)
    else:
        print_new(True)
    troubles = _troubles(sources)
    tell_copies(source.host for source in sources if source.reads_copy and not (quiet or as_json))
    _say_empty(sources)
    if errors and not any(one.found for one in excerpts):
        _say_no_errors([] if troubles else found)
    if troubles:
        remedy = "lines of that host are missing: correct that, then ask again"
        fail(PartlyDone("\n".join(troubles.values()), remedy), as_json)


def _matcher(grep: str) -> Callable[[Line], bool]:
    try:
        pattern = re.compile(grep)
    except re.error as error:
        raise UsageError(f"--grep {grep!r} is not a regular expression: {error}", "escape it with \\") from error
    return lambda line: any(map(pattern.search, (line.shown, line.text)))


def _follow(jobs: Sequence[Job], sources: Sequence[Reader], print_new: Callable[[bool], None]) -> None:
    """Print new lines until the jobs have ended, and their hosts have answered or had time to."""
    from kuiper.cluster.runs.local_copy import with_local_copies
    from kuiper.cluster.runs.watch import observe

    notices = HostNotices()
    deadline, is_over = None, False
    try:
        while True:
            # before reading, so that no last line is lost
            is_over = all(status.over for status in with_local_copies(jobs, observe(jobs, detailed=True)))
            print_new(is_over)
            notices.tell(troubles := _troubles(sources))
            if is_over:
                deadline = deadline or time.monotonic() + RECONNECT_TIMEOUT
                if not troubles or time.monotonic() > deadline:
                    return
            time.sleep(REFRESH)
    except KeyboardInterrupt:
        leave(0 if is_over else len(jobs))


def _troubles(sources: Sequence[Reader]) -> dict[str, str]:
    """Return the reason for each host whose logs could not be read."""
    return {source.host: source.trouble for source in sources if source.trouble}


def _say_empty(sources: Sequence[Reader]) -> None:
    for source in sources:
        if not source.tail and not source.trouble and not is_held((source.job.final or {}).get("early_end")):
            note(f"{source.job.job_name} {source.process} has logged nothing: its log is empty or missing")


def _say_no_errors(jobs: Sequence[Job]) -> None:
    """Note that the logs have no errors, and why any of these jobs has failed all the same."""
    from kuiper.cluster.runs.watch import observe

    note("no errors in the logs")
    for one, status in zip(jobs, observe(jobs), strict=True):
        if status.state.value in ("FAILED", "LOST"):  # its agent died too, or is of an earlier release
            note(f"{one.job_name} is {status.state}: {status.reason}")


def _lines(several: bool, sources: Sequence[Reader], quiet: bool, as_json: bool) -> Callable[[Line], None]:
    """Return a function that prints a line, with its process where that is asked for."""

    def named(source: Reader | Line) -> str:
        return f"{source.job.job_name} {source.process}" if several else source.process

    width = max(map(len, map(named, sources)))

    def show(line: Line) -> None:
        if as_json:
            content = line.record or {"msg": line.text}
            where = {"job_name": line.job.job_name, "process": line.process}
            print_json({**content, **where, "time": line.time, "error": line.is_error}, None)
            return
        for each in as_called(line.shown).split("\n"):  # a traceback's lines too
            text = each if quiet else f"{named(line):{width}} | {each}"
            print(wrapped(text, sys.stdout, indent=4) if line.record and not line.is_error else text, flush=True)

    return show


def _say_gaps(sources: Sequence[Reader]) -> None:
    """Note lines that were lost."""
    for source in sources:
        if source.gaps:
            note(f"{source.host}: lines of {source.process} were rotated away before they could be read")
            source.gaps = 0
