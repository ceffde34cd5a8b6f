"""Decide when a `Watcher` fetches the records and checkpoints of each job."""

import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from copy import copy

from kuiper.agent import timeouts
from kuiper.cluster.runs.fetch import fetch_records, is_remote, missing_results
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.watch import Seen, has_results
from kuiper.cluster.watch.fetch_checkpoints import fetch_checkpoints
from kuiper.errors import KuiperError

INTERVAL, LONGEST_INTERVAL = 3.0, 60.0
"""Seconds between two rounds of fetching. Slow rounds are spaced further, so that they take a quarter of the time."""
TRIES = 3
"""Tries to fetch an ended job's files before the watch may end without them."""


class Fetcher:
    """Fetches the records of running jobs every few seconds, and those of a job that has ended at once.

    Attributes:
        checkpoints: also fetch the latest complete checkpoint of each job.
        missing: why the results of a job that has succeeded are not here, by run id.
        busy: True while an ended job's files are still to be fetched.
        copy_timeout: seconds after which `update` leaves the fetching of checkpoints to a thread; None waits for it.
    """

    def __init__(self, warn: Callable[[str], None], checkpoints: bool = False) -> None:
        self._warn = warn
        self.checkpoints = checkpoints
        self.missing: dict[str, str] = {}
        self.busy = False
        self.copy_timeout: float | None = None
        self._copier = ThreadPoolExecutor(1)
        self._copying: tuple[list[Seen], Future[list[int | KuiperError | None]]] | None = None
        self._due = 0.0
        self._complete: set[tuple[str, int]] = set()  # run id and number of resumes, as in `_tries`
        self._tries: Counter[tuple[str, int]] = Counter()
        self._copied: dict[tuple[str, int], int] = {}
        self._next_copy: dict[tuple[str, int], float] = {}

    def update(self, seen: Sequence[Seen]) -> bool:
        """Fetch what is due of jobs that were just observed. Return True if that included the running ones."""
        self._await_copies(0.0)
        begun = time.monotonic()
        due, chosen, waiting = begun >= self._due, [], []
        for job, status in (pair for pair in seen if is_remote(pair[0])):
            key = job.run_id, job.resumes
            if not status.state.final:
                self._complete.discard(key)  # a scheduler may requeue it
                self._tries.pop(key, None)
                self.missing.pop(job.run_id, None)
                chosen += [(job, status)] if due and status.state in (State.RUNNING, State.STOPPING) else []
            elif key not in self._complete:
                if not self._tries[key] and not self.checkpoints and _was_fetched((job, status)):
                    self._complete.add(key)
                    self.missing.pop(job.run_id, None)  # of an earlier attempt
                    continue
                waiting.append(key)
                chosen += [(job, status)] if status.settled and (due or not self._tries[key]) else []
        if chosen:
            self._fetch(chosen)
        if chosen and due:
            self._due = time.monotonic() + min(max(INTERVAL, 3 * (time.monotonic() - begun)), LONGEST_INTERVAL)
        self.busy = any(key not in self._complete and self._tries[key] < TRIES for key in waiting)
        return due

    def _fetch(self, seen: Sequence[Seen]) -> None:
        failures = fetch_records(seen)
        problems = {
            job.run_id: f"cannot fetch records: {failures[process.host]}"
            for job, _ in seen
            for process in job.processes
            if process.host in failures
        }
        newer = [pair for pair in seen if self.checkpoints and pair[0].run_id not in problems and self._is_newer(pair)]
        unfinished = {job.run_id for job, _ in newer}
        self._count([pair for pair in seen if pair[0].run_id not in unfinished], problems)
        for job, _ in seen:
            self.missing.pop(job.run_id, None)
        self.missing |= missing_results(seen, failures)
        if newer and self._copying is None:
            newer = [(copy(job), status) for job, status in newer]  # A recovery may change the jobs meanwhile.
            self._copying = newer, self._copier.submit(fetch_checkpoints, newer)
            self._await_copies(self.copy_timeout)

    def _await_copies(self, timeout: float | None) -> None:
        """Take note of the checkpoints that the thread has fetched, if it finishes in time."""
        if self._copying is None or not wait([self._copying[1]], timeout).done:
            return
        (seen, outcomes), self._copying, problems = self._copying, None, {}
        for (job, _), outcome in zip(seen, outcomes.result(), strict=True):
            if isinstance(outcome, KuiperError):
                problems[job.run_id] = f"cannot fetch a checkpoint of {job.job_name}: {outcome.message}"
            elif outcome is not None:
                self._copied[job.run_id, job.resumes] = outcome
                self._next_copy[job.run_id, job.resumes] = time.monotonic() + _copy_interval(job)
        self._count(seen, problems)

    def _count(self, seen: Sequence[Seen], problems: dict[str, str]) -> None:
        """Show the problems of a try, by run id, and count it for the jobs that have ended."""
        for problem in problems.values():
            self._warn(f"warning: {problem}")
        for job, _ in (pair for pair in seen if pair[1].state.final):
            self._tries[job.run_id, job.resumes] += 1
            if job.run_id not in problems:
                self._complete.add((job.run_id, job.resumes))

    def _is_newer(self, seen: Seen) -> bool:
        """Tell if a job may have a checkpoint that is newer than its copy."""
        job, status = seen
        if job.stranded:
            return False
        if not status.processes:  # it had ended before this observation
            return True
        if not status.state.final and time.monotonic() < self._next_copy.get((job.run_id, job.resumes), 0.0):
            return False
        return status.reached and (status.processes[0].checkpoint or 0) > self._copied.get((job.run_id, job.resumes), 0)


def _copy_interval(job: Job) -> float:
    try:
        about = config_of(job)["job"]
    except KuiperError:  # The run was deleted meanwhile.
        return 0.0
    return (
        timeouts.COPY_INTERVAL if about.get("default_checkpoints") or "automatic" in about.get("recover", {}) else 0.0
    )


def _was_fetched(seen: Seen) -> bool:
    """Tell if an earlier command has fetched the records of all processes after their end."""
    job, status = seen
    ended = all((job.paths.process(process.name).folder / "exit.json").exists() for process in job.processes)
    has_log = job.paths.process(job.processes[0].name).log.exists()  # `status` and `plot` fetch no logs.
    return ended and has_log and status.state is State.SUCCEEDED and has_results(job, status.evaluation)
