"""Start and observe the background watcher of jobs with `recover`. It runs kuiper/cluster/watch/background_main.py.

watcher.json in each run directory names the newest watcher of the job and its log. An earlier one ends once no job
names it, and until then the locks of recovery keep both from acting on the same fault.
"""

import errno
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from kuiper.agent import processes, timeouts
from kuiper.agent.protocol import Identity
from kuiper.cluster.files import WATCHER_MARKER, read_json, records_locked, write_json
from kuiper.cluster.hosts.connect import connect, login_refusal
from kuiper.cluster.hosts.parallel import in_parallel, try_each
from kuiper.cluster.paths import state_folder
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.recovery_record import RecoveryRecord, has_recover, is_watched
from kuiper.cluster.runs.watch import Seen
from kuiper.spec.address import Address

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

    @property
    def is_suspended(self) -> bool:
        return processes.alive(self.process) and processes.suspended(self.process["pid"])

    def obstacle(self, name: str) -> str:
        """Return what keeps the watcher of a job, or its replacement, from working and from reporting that, or ""."""
        if self.state == ENDED:
            return ""
        if self.is_suspended:
            return f"it is suspended; `kuiper wait {name}` continues it"
        try:
            with tempfile.TemporaryFile(dir=self.log.parent) as probe:
                probe.write(bytes(4096))
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                return f"it cannot write to {self.log.parent}: {error.strerror}; free space there"
        return ""

    def lines(self) -> list[str]:
        """Return the complete lines of the log."""
        return self.log.read_text(errors="replace").split("\n")[:-1] if self.log.exists() else []


def watcher_of(job: Job) -> WatcherStatus | None:
    """Return the status of a job's background watcher; None if it has none and misses none."""
    is_stopped = job.paths.stopped.exists()
    if not (record := read_json(job.paths.watcher)):  # A submit that was killed has started no watcher.
        if job.submitter and not (job.final or is_stopped or ledger.is_alive(job.submitter)) and has_recover(job):
            return WatcherStatus(GONE, job.submitter, job.paths.watcher_log)
        return None
    log, who = job.paths.log_path / record["log"], record["process"]
    is_alive = processes.alive(who)
    if processes.elsewhere(who) and "ended" not in record:
        with suppress(OSError):
            is_alive = time.time() - log.stat().st_mtime < timeouts.WATCHER_SILENCE
    if is_alive:
        return WatcherStatus(RUNNING, who, log)
    has_ended = (read_json(job.paths.watcher) or {}).get("ended")  # read again: it may have ended just now
    return WatcherStatus(ENDED if has_ended or is_stopped else GONE, who, log)


def needs_new_watcher(job: Job) -> bool:
    """Return True if a job's watcher is gone, or cannot log in to a host to which this command can."""
    watcher = None if job.origin else watcher_of(job)  # A copy of a project must not recover the original's run.
    if watcher is None or watcher.state != RUNNING:
        return watcher is not None and watcher.state == GONE
    refused = [Address(**fields) for fields in RecoveryRecord.of(job).refused] if is_watched(job) else []
    for address in refused:
        login_refusal(address)  # Postpones the next login if this command was refused too.
    return None in try_each(lambda address: connect(address).reach(), refused)


def start_watcher(jobs: Sequence[Job]) -> None:
    """Start a background watcher for those jobs of one command that have `recover`, if there are any.

    It takes over the jobs of their study that an earlier command's watcher has, and continues its log.
    """
    name = max(jobs, key=lambda job: job.created).lock if jobs else ""  # reused runs belong to other studies
    if own := [job for job in jobs if job.lock == name and has_recover(job)]:
        known = {job.run_id for job in jobs}
        study = ledger.of_names([name], own[0].project) if own[0].series else []
        others = [job for job in study if job.run_id not in known and job.paths.log_path == own[0].paths.log_path]
        taken = [job for job in others if not job.origin and (one := watcher_of(job)) and one.state == RUNNING]
        _start([*taken, *own], [*jobs, *taken])


def _start(own: Sequence[Job], known: Sequence[Job]) -> subprocess.Popen[bytes]:
    """Start the watcher of some of the `known` jobs. It inherits the secrets through its environment."""
    log, paths = own[0].paths.watcher_log, [*map(os.path.abspath, sys.path), str(Path(__file__).parents[3])]
    log_path = own[0].paths.log_path
    with open(log, "ab") as output, ExitStack() as stack:
        stack.callback(os.close, folder := os.open(log_path, os.O_RDONLY))
        child = subprocess.Popen(
            [sys.executable, "-c", _PROGRAM, *paths],
            stdin=subprocess.PIPE, stdout=output, stderr=output, start_new_session=True, pass_fds=[folder],
            env={**os.environ, WATCHER_MARKER: str(state_folder())},
        )  # fmt: skip
    record = {"process": processes.full_identity(child.pid), "log": os.path.relpath(log, log_path)}
    assert child.stdin is not None
    with child.stdin, records_locked():
        in_parallel(lambda job: write_json(job.paths.watcher, record), own)
        child.stdin.write(json.dumps([str(log_path), folder, [str(job.run_dir) for job in known]]).encode())
    return child


class BackgroundStep:
    """The step of a `Watcher` in a terminal: it shows what background watchers do, and replaces those that fail."""

    def __init__(self, jobs: Sequence[Job]) -> None:
        found = [(job, watcher) for job in jobs if (watcher := watcher_of(job))]
        self._jobs = [job for job, _ in found]
        self._shown = {log: len(one.lines()) for log, one in {one.log: one for _, one in found}.items()}
        self._started: list[subprocess.Popen[bytes]] = []
        self._own: set[str] = set()  # ids of the runs whose watcher this command has started
        self.busy = bool(found)

    def act(self, seen: Sequence[Seen], tell: Callable[[str], None], warn: Callable[[str], None]) -> bool:
        found = [(job, watcher) for job in self._jobs if (watcher := watcher_of(job))]
        unwritable = set()
        for log, watcher in {one.log: one for _, one in found}.items():
            if watcher.is_suspended:
                tell("the watcher was suspended: continuing it")
                processes.send(watcher.process, signal.SIGCONT)
            elif obstacle := watcher.obstacle(found[0][0].lock):
                warn(f"warning: the watcher cannot work: {obstacle}")
                unwritable.add(log)
            for line in watcher.lines()[self._shown.setdefault(log, 0) :]:
                self._shown[log] += 1
                tell(line)
        was_busy, self.busy = self.busy, any(watcher.state == RUNNING for _, watcher in found)
        found = [(job, watcher) for job, watcher in found if watcher.log not in unwritable]
        gone = [job for job, watcher in found if watcher.state == GONE and not job.origin]
        why = "is gone" if gone else "cannot log in"
        if not gone:
            refused = next((one for job, one in found if job.run_id not in self._own and needs_new_watcher(job)), None)
            gone = [job for job, one in found if one == refused]
        if gone and any((child.poll() or 0) > 0 for child in self._started):  # another one would fail too
            warn(f"warning: the watcher has failed, so nothing recovers {gone[0].lock}")
        elif gone:
            tell(f"the watcher of {gone[0].lock} {why}: starting another")
            own = [job for job in gone if (job.lock, job.paths.log_path) == (gone[0].lock, gone[0].paths.log_path)]
            self._started.append(_start(own, [job for job, _ in seen]))  # the others follow in the next refreshes
            self._own |= {job.run_id for job in own}
            self.busy = True
        for job in (
            self._jobs if was_busy and not self.busy else ()
        ):  # it may have changed them since they were observed
            vars(job).update(vars(ledger.load(job.run_dir) or job))
        return was_busy and not self.busy
