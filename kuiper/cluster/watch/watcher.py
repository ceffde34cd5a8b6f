"""The work that `wait`, `--follow`, `status -w` and the background watcher do on every refresh."""

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Protocol

from kuiper.cluster.hosts.connect import login_refusal
from kuiper.cluster.progress import silent
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus
from kuiper.cluster.runs.watch import Seen
from kuiper.cluster.study.balance import Balancer
from kuiper.cluster.study.search.drive import SearchStep
from kuiper.cluster.watch.background import BackgroundStep
from kuiper.cluster.watch.fetcher import Fetcher
from kuiper.cluster.watch.forwarder import Forwarder
from kuiper.cluster.watch.restart_step import RestartStep
from kuiper.errors import HostError, PartlyDone

COPY_TIMEOUT = 2.0
"""Seconds for which a recovery waits for a checkpoint that is being fetched."""
END_POLL = 0.02


class Step(Protocol):
    """Work that follows each observation of the watched jobs, such as recovery."""

    @property
    def busy(self) -> bool:
        """True while the watch must go on, even if every job has ended."""

    def act(self, seen: Sequence[Seen], tell: Callable[[str], None], warn: Callable[[str], None]) -> bool:
        """Return True if a job was started, stopped or moved. `tell` and `warn` are those of the watcher."""


class Watcher:
    """Observes jobs, balances studies, fetches and forwards results, and runs its steps in order.

    Args:
        detailed: also observe the processes of jobs whose final state is known.
        tell: shows a line to the user. A live display replaces it.
        checkpoints: fetch checkpoints as well as records.
        in_background: this is the background watcher of the jobs. Any other watch lasts as long as that one.

    Attributes:
        statuses: of `jobs`, in the same order, as of the last observation.
        fetcher: fetches after each observation, so steps see current records.
        steps: a command may append its own.
    """

    def __init__(
        self,
        jobs: Sequence[Job],
        detailed: bool = False,
        tell: Callable[[str], None] = silent,
        checkpoints: bool = False,
        in_background: bool = False,
    ) -> None:
        self.jobs = list(jobs)
        self.statuses: list[JobStatus] = []
        self.tell = tell
        self.fetcher = Fetcher(self.warn, checkpoints)
        self._background = BackgroundStep([] if in_background else jobs)
        self.steps: list[Step] = [self._background, RestartStep(), SearchStep(jobs)]
        self._recovers, self._was_interrupted = self._background.busy, False
        self._detailed = detailed
        self._balancer = Balancer()
        self._forwarder = Forwarder(self.warn)
        self._warned: set[str] = set()
        self._ended: set[Path] = set()

    @property
    def busy(self) -> bool:
        """True while a step has work left, so that the watch is not over even if every job has ended."""
        parts = self.fetcher.busy, self._forwarder.busy, self._was_interrupted, *(step.busy for step in self.steps)
        return any(parts)

    @property
    def is_recovering(self) -> bool:
        """True while a background watcher may still start jobs again that have ended."""
        return self._background.busy

    def recover_with(self, recovery: Step) -> None:
        """Run a recovery before the other steps."""
        self.steps.insert(0, recovery)
        self._recovers, self.fetcher.copy_timeout = True, COPY_TIMEOUT

    def refresh(self) -> list[JobStatus]:
        """Observe the jobs, run each step, and return the status of each of `jobs`."""
        seen, self._was_interrupted = self._observe(), False
        try:
            for step in self.steps:
                if step.act(seen, self.tell, self.warn):
                    seen = self._observe()
        except HostError as error:
            if not self._recovers:
                raise
            self.warn(str(error))  # A host that fails during another step does not end a recovery.
            self._was_interrupted = True
        return self.statuses

    def pause(self, seconds: float) -> bool:
        """Sleep between two refreshes. Return True early, and only once, when the last jobs end on this machine."""
        active = [job for job, status in zip(self.jobs, self.statuses, strict=True) if not status.state.final]
        ends = {job.paths.process(job.processes[0].name).folder / "exit.json" for job in active} - self._ended
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            if ends and all(map(os.path.exists, ends)):
                self._ended |= ends
                return True
            time.sleep(min(left, END_POLL))
        return False

    def warn(self, line: str) -> None:
        """Show a line, unless it has been shown before."""
        if line not in self._warned:
            self._warned.add(line)
            self.tell(line)

    def _observe(self) -> list[Seen]:
        self.statuses = self._balancer.observe(self.jobs, self._detailed)
        seen = list(zip(self.jobs, self.statuses, strict=True))
        for job in (job for job, status in seen if not status.reached):
            for host_run in job.host_runs:
                login_refusal(host_run.address)  # Postpones the next login.
        self._forwarder.update([pair for pair in seen if not pair[0].found], self.fetcher.update(seen))
        return seen

    def failure(self) -> PartlyDone | None:
        """Return the error with which a watch ends if a job has succeeded and its results could not be fetched."""
        missing = [job for job in self.jobs if job.run_id in self.fetcher.missing]
        if not missing:
            return None
        first, more = missing[0], f" and of {len(missing) - 1} more jobs" if len(missing) > 1 else ""
        return PartlyDone(
            f"the results of {first.job_name}{more} cannot be fetched: {self.fetcher.missing[first.run_id]}",
            f"run `kuiper collect {first.series or first.run_id}` once the host has them, or submit the spec again",
        )
