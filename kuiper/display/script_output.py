"""What `status` and `--follow` show of a script's output."""

import os
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

from kuiper.cluster.files import read_json
from kuiper.cluster.runs.fetch import is_remote
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.display.called import program
from kuiper.display.output import short
from kuiper.errors import Cause
from kuiper.results.notes import first_few
from kuiper.work.folder import WORK, WRITTEN

OUTPUT_INTERVAL = 10.0
"""Seconds between two last lines of output in `--follow`."""


def output_lines(status: JobStatus) -> Iterator[str]:
    """Yield the first line that each pattern has matched, or the last line of output while none has."""
    state = status.processes[0].script if status.processes else {}
    for pattern, line in state.get("matched", {}).items():
        yield f"{pattern!r} first matched: {line}"
    if state.get("last_line") and not state.get("matched") and status.state is not State.FAILED:
        yield f"last output: {state['last_line']}"


def failure_lines(status: JobStatus) -> Iterator[str]:
    """Yield the end of the output of the first script that has failed by itself."""
    failed = [each for each in status.processes if each.cause in (Cause.ERROR, Cause.REPEATED, Cause.KILLED)]
    for process in sorted(failed, key=lambda each: -(each.ended_ago or 0.0))[:1]:
        if len(lines := process.script.get("output", ())) > 1:
            yield f"the output{f' of {process.name}' if status.processes[1:] else ''} ends with:"
            yield from (f"  {line}" for line in lines)


class OutputNotices:
    """Tells a follower each of `output_lines` once, and a new last line only every `OUTPUT_INTERVAL` seconds."""

    def __init__(self) -> None:
        self._shown: set[str] = set()
        self._due = 0.0

    def new(self, status: JobStatus) -> list[str]:
        lines = [line for line in output_lines(status) if line not in self._shown]
        if lines and not status.processes[0].script["matched"]:
            if time.monotonic() < self._due and not status.state.final:
                return []
            self._due = time.monotonic() + OUTPUT_INTERVAL
        self._shown.update(lines)
        return lines


def written_lines(jobs: Sequence[Job], word: str) -> Iterator[str]:
    """Yield a line that says where the files are that some jobs have written. `word` selects the jobs in a command."""
    sizes, writers = [], {}
    for job in jobs:
        for process in job.processes:
            if files := (read_json(job.paths.process(process.name).folder / WRITTEN) or {}).get("files"):
                sizes += [size for _, size, _ in files]
                writers[job.run_dir, process.host] = job
    line = f"your code wrote {len(sizes)} file{'s' * (len(sizes) > 1)} ({sum(sizes) / 1e6:.1f} MB)"
    if any(map(is_remote, writers.values())):
        hosts = first_few(list(dict.fromkeys(host for _, host in writers)))
        yield f"{line} on {hosts}: `{program()} collect {word}` fetches everything"
    elif folders := [short(run_dir / WORK) for run_dir, _ in writers]:
        yield f"{line}: {folders[0]}" + (f" and {len(folders) - 1} more folders" if folders[1:] else "")


def sharing_lines(jobs: Sequence[Job]) -> Iterator[str]:
    """Yield the `data` line for the largest file that several jobs have written alike, such as a download."""
    written, start = Counter[tuple[int, str, str]](), ""
    for job in jobs:
        record = read_json(job.paths.process(job.processes[0].name).folder / WRITTEN) or {}
        written.update((size, name, checksum) for name, size, checksum in record.get("files", ()) if checksum)
        start = record.get("start", start)
    if repeated := [file for file, count in written.items() if count > 1]:
        size, name, _ = largest = max(repeated)
        path = PurePosixPath(os.path.relpath(name, start))
        shared = config_of(jobs[0])["job"].get("work", {}).get("data", ())
        # The highest folder that is not shared yet; a folder with modules shares only the entries that it had.
        folders = [str(each) for each in (*path.parents[::-1], path) if each.name not in ("", "..")]
        entry = next((each for each in folders if each not in shared), None)
        if entry and entry != str(path):
            yield f"{written[largest]} jobs each wrote {path} ({size / 1e6:.0f} MB): `data: [{entry}]` shares it"
