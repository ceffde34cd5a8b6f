"""Start and observe the background watcher of jobs with `recover`. It runs kuiper/cluster/watch/background_main.py.

watcher.json in each run directory names the newest watcher of the job and its log. An earlier one ends once no job
names it, and until then the locks of recovery keep both from acting on the same fault.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kuiper.agent import processes
from kuiper.agent.protocol import Identity
from kuiper.cluster.files import read_json, records_locked, write_json
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.watch import Seen

RUNNING, ENDED, GONE = "running", "ended", "gone"
_PROGRAM = "import sys; sys.path[:] = sys.argv[1:]; from kuiper.cluster.watch.background_main import main; main()"


@dataclass(frozen=True)
class WatcherStatus:
    """The background watcher of a job.

    Attributes:
        state: RUNNING; ENDED with its jobs; or GONE, if it was killed or has failed.
        log: its lines begin with the date and the time.
    """

    state: str
    process: Identity
    log: Path

    def lines(self) -> list[str]:
        """Return the complete lines of the log."""
        return self.log.read_text(errors="replace").split("\n")[:-1] if self.log.exists() else []


def watcher_of(job: Job) -> WatcherStatus | None:
    """Return the status of a job's background watcher; None if it never had one."""
    if not (record := read_json(job.paths.watcher)):
        return None
    log, who = job.paths.log_path / record["log"], record["process"]
    with suppress(OSError):  # another machine can only tell from the log, which the watcher keeps touching
        who = {**who, "time": log.stat().st_mtime}
    if ledger.is_alive(who):
        return WatcherStatus(RUNNING, who, log)
    has_ended = (read_json(job.paths.watcher) or {}).get("ended")  # read again: it may have ended just now
    return WatcherStatus(ENDED if has_ended else GONE, who, log)


def start_watchers(jobs: Sequence[Job]) -> list[subprocess.Popen[bytes]]:
    """Start a background watcher for each job or study among these that has `recover`."""
    groups: dict[str, list[Job]] = {}
    for job in jobs:
        recovers = (read_json(job.paths.setup) or {}).get("spec", {}).get("recover") not in (None, False)
        if recovers and (job.final or {}).get("state") != "SUCCEEDED":
            groups.setdefault(job.lock, [])
    for job in (job for job in jobs if job.lock in groups):  # a search needs its finished runs too
        groups[job.lock].append(job)
    return list(map(_start, groups.values()))


def _start(jobs: Sequence[Job]) -> subprocess.Popen[bytes]:
    """Start one watcher. It inherits the secrets through its environment."""
    log, paths = jobs[0].paths.watcher_log, [*map(os.path.abspath, sys.path), str(Path(__file__).parents[3])]
    with open(log, "ab") as output:
        child = subprocess.Popen(
            [sys.executable, "-c", _PROGRAM, *paths],
            stdin=subprocess.PIPE, stdout=output, stderr=output, start_new_session=True,
        )  # fmt: skip
    who, run_dirs = processes.full_identity(child.pid), [str(job.run_dir) for job in jobs]
    assert child.stdin is not None
    with child.stdin, records_locked():
        in_parallel(
            lambda job: write_json(
                job.paths.watcher, {"process": who, "log": os.path.relpath(log, job.paths.log_path)}
            ),
            jobs,
        )
        child.stdin.write(json.dumps(run_dirs).encode())
    return child


class BackgroundStep:
    """The step of a `Watcher` in a terminal: it shows what background watchers do, and replaces those that are gone."""

    def __init__(self, jobs: Sequence[Job]) -> None:
        found = [(job, watcher) for job in jobs if (watcher := watcher_of(job))]
        self._jobs = [job for job, _ in found]
        self._shown = {log: len(one.lines()) for log, one in {one.log: one for _, one in found}.items()}
        self._started: list[subprocess.Popen[bytes]] = []
        self.busy = bool(found)

    def act(self, seen: Sequence[Seen], tell: Callable[[str], None], warn: Callable[[str], None]) -> bool:
        found = [(job, watcher) for job in self._jobs if (watcher := watcher_of(job))]
        for log, watcher in {one.log: one for _, one in found}.items():
            for line in watcher.lines()[self._shown.setdefault(log, 0) :]:
                self._shown[log] += 1
                tell(line)
        was_busy, self.busy = self.busy, any(watcher.state == RUNNING for _, watcher in found)
        gone = [job for job, watcher in found if watcher.state == GONE]
        if gone and any((child.poll() or 0) > 0 for child in self._started):  # another one would fail too
            warn(f"warning: the watcher has failed, so nothing recovers {gone[0].lock}")
        elif gone:
            tell(f"the watcher of {gone[0].lock} is gone: starting another")
            self._started += [_start([job for job in gone if job.lock == name]) for name in {job.lock for job in gone}]
            self.busy = True
        for job in (
            self._jobs if was_busy and not self.busy else ()
        ):  # it may have changed them since they were observed
            vars(job).update(vars(ledger.load(job.run_dir) or job))
        return was_busy and not self.busy
