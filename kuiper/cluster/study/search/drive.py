"""Drive a search: start the runs that it needs next."""

from collections.abc import Callable, Sequence

from kuiper.cluster.files import names_locked
from kuiper.cluster.runs import ledger, studies, watch
from kuiper.cluster.runs.ledger import Job, project_of
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.watch import Seen
from kuiper.cluster.study.search.state import searches_among, state_of
from kuiper.errors import ConflictError, JobStopped, Unreachable, UsageError


def advance(name: str, force: bool = False, project: Project | None = None) -> list[Job] | None:
    """Start the runs that the search of a study waits for.

    Args:
        force: also continue interrupted runs.
        project: of the search; see `ledger.find`.

    Returns:
        The started runs; [] if a run has to end first. None if the search has ended, or is held up by a run that was
        interrupted or is degraded.
    """
    from kuiper.cluster.restart.changes import Changes  # Only a search pays for these imports.
    from kuiper.cluster.restart.resume import resume

    with names_locked({f"{name}+search"}):  # Several commands may drive one search.
        jobs = ledger.find(name, project)
        state = state_of(name, jobs, watch.observe(jobs))
        if state is None or not state.waiting or state.blocked(force):
            return None
        if not (due := [job for job, status in map(state.runs.__getitem__, state.waiting) if status.over]):
            return []
        submitted = studies.submitted(due[0].paths.log_path / name)  # The next submit may find other data.
        keep_warm = str(submitted) if state.plan.race else ""
        try:
            return resume(due, changes=Changes(of_search=True, keep_warm=keep_warm, is_automatic=not force))
        except JobStopped:
            return None


def release(name: str, project: Project | None = None) -> None:
    """Let a search start its runs again after a `stop`."""
    for job in ledger.find(name, project):
        if job.series == name:  # The others are reused.
            job.paths.stopped.unlink(missing_ok=True)


def resume_search(name: str, changed: bool) -> list[Job]:
    """Continue a search after an interruption, and return all its jobs.

    Raises:
        ConflictError: the search has ended, is running, or needs new runs.
        UsageError: `changed` is set, because the command has options that change the runs.
    """
    if changed:
        raise UsageError(f"{name} is a search, whose runs must stay comparable", "change its spec and submit it again")
    release(name)
    if not advance(name, force=True):
        remedy = f"`kuiper wait {name}` shows its state; submit its spec again to replace missing or degraded runs"
        raise ConflictError(f"the search of {name} has no run to resume", remedy)
    return ledger.find(name)


class SearchStep:
    """The step of a `Watcher` that drives each search of which it watches all jobs."""

    def __init__(self, jobs: Sequence[Job]) -> None:
        found = searches_among(jobs)
        self._jobs = {name: [job for job in jobs if job.run_id in runs] for name, runs in found.items()}
        self._idle_at: dict[str, int] = {}
        self._running = {job.run_id for job in jobs}

    @property
    def busy(self) -> bool:
        return bool(self._open())

    def _open(self) -> dict[str, int]:
        """Return the searches that may move on, with their counts of resumes. A recovered run reopens its search."""
        resumes = {name: sum(job.resumes for job in jobs) for name, jobs in self._jobs.items()}
        return {name: count for name, count in resumes.items() if self._idle_at.get(name) != count}

    def act(self, seen: Sequence[Seen], tell: Callable[[str], None], warn: Callable[[str], None]) -> bool:
        running = {job.run_id for job, one in seen if not one.over}
        ended, self._running = self._running - running, running
        due = {
            name: resumes
            for name, resumes in self._open().items()
            if not any(job.run_id in running for job in self._jobs[name])
            or any(job.run_id in ended for job in self._jobs[name])
        }
        for name, resumes in due.items():
            try:
                started = advance(name, project=project_of(self._jobs[name]))
                self._running |= {job.run_id for job in started or ()}
                if started is None:
                    self._idle_at[name] = resumes
            except Unreachable as error:  # Nothing is decided without the scores and checkpoints that are there.
                warn(f"{error.message}: the search waits for it")
        return bool(due)
