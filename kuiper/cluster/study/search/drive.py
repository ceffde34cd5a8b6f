"""Drive a search: once its runs have paused at a rung, continue those of the best candidates."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kuiper.cluster.files import names_locked
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.watch import Seen
from kuiper.cluster.study.search.state import searches_among, state_of
from kuiper.errors import ConflictError, Unreachable, UsageError


def advance(name: str, progress: Progress = silent, force: bool = False) -> list[Job] | None:
    """Continue the runs that the search of a study waits for, up to their next rung.

    Args:
        force: also continue interrupted runs.

    Returns:
        The continued runs; [] while a run of the study has not ended. None if the search has ended, or is held up by a
        run that was interrupted or is degraded.
    """
    from kuiper.cluster.restart.changes import Changes  # Only a search pays for these imports.
    from kuiper.cluster.restart.resume import resume

    with names_locked({f"{name}+search"}):  # Several commands may drive one search.
        jobs = ledger.find(name)
        statuses = watch.observe(jobs)
        if not all(status.over for status in statuses):
            return []
        state = state_of(name, jobs, statuses)
        if state is None or not state.waiting or state.blocked(force):
            return None
        rung = min(filter(None, state.waiting.values()), default=None)
        due = [state.runs[cell][0] for cell, wanted in state.waiting.items() if wanted == rung]
        goal = f"{ledger.unit_of(due[0])} {rung}" if rung else "the end"
        resumed = resume(due, changes=Changes(pause_at=rung or 0))
        progress(f"{name}: {len(resumed)} of {len(jobs)} runs continue to {goal}")
        return resumed


def resume_search(name: str, progress: Progress, changed: bool) -> list[Job]:
    """Continue a search after an interruption, and return all its jobs. Pruned runs stay paused.

    Raises:
        ConflictError: the search has ended, is running, or needs new runs.
        UsageError: `changed` is set, because the command has options that change the runs.
    """
    if changed:
        raise UsageError(f"{name} is a search, whose runs must stay comparable", "change its spec and submit it again")
    if not advance(name, progress, force=True):
        remedy = f"`kuiper wait {name}` shows its state; submit its spec again to replace missing or degraded runs"
        raise ConflictError(f"the search of {name} has no run to resume", remedy)
    return ledger.find(name)


class SearchStep:
    """The step of a `Watcher` that drives each search of which it watches all jobs."""

    def __init__(self, jobs: Sequence[Job]) -> None:
        found = searches_among(jobs)
        self._jobs = {name: [job for job in jobs if job.run_id in runs] for name, runs in found.items()}
        self._idle_at: dict[str, int] = {}

    @property
    def busy(self) -> bool:
        return bool(self._open())

    def _open(self) -> dict[str, int]:
        """Return the searches that may move on, with their counts of resumes. A recovered run reopens its search."""
        resumes = {name: sum(job.resumes for job in jobs) for name, jobs in self._jobs.items()}
        return {name: count for name, count in resumes.items() if self._idle_at.get(name) != count}

    def act(self, seen: Sequence[Seen], tell: Callable[[str], None], warn: Callable[[str], None]) -> bool:
        running = {job.run_id for job, one in seen if not one.over}
        due = {
            name: resumes
            for name, resumes in self._open().items()
            if not any(job.run_id in running for job in self._jobs[name])
        }
        for name, resumes in due.items():
            try:
                if advance(name, lambda line, host="": tell(line)) is None:
                    self._idle_at[name] = resumes
            except Unreachable as error:  # Nothing is decided without the scores and checkpoints that are there.
                warn(f"{error.message}: the search waits for it")
        return bool(due)
