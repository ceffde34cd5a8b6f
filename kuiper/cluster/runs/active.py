"""Active runs: those that are queued, running or awaiting recovery, and what each command may do with them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from kuiper.cluster.runs.ledger import Job, is_alive
from kuiper.cluster.runs.states import INTERRUPTED, JobStatus, State
from kuiper.errors import Cause, ConflictError
from kuiper.files.early_end import is_paused

FINAL_CAUSES = {Cause.DURATION, Cause.DIVERGED, Cause.REPEATED}
"""The causes of failures that the spec asks for, or that would only happen again."""


def as_watched(job: Job, status: JobStatus, is_restarting: bool) -> JobStatus:
    """Add to the status of a run that has a watcher whether that watcher may start it again."""
    has_lost_nodes = any(one["back_at"] is None for one in status.degraded) and State.LOST in job.seen.values()
    is_interrupted = (
        status.state in (State.LOST, State.FAILED)
        or (status.state is State.SUCCEEDED and has_lost_nodes and not job.scheduled)
        or is_between_attempts(job, status, is_restarting)
    )
    awaits_recovery = is_interrupted and status.causes.isdisjoint(FINAL_CAUSES)
    return replace(status, awaits_recovery=awaits_recovery, awaits_search=is_paused(status.early_end))


def is_between_attempts(job: Job, status: JobStatus, is_restarting: bool) -> bool:
    """Return True if a run looks stopped only because its recovery has not finished."""
    looks_stopped = status.state in (State.STOPPING, State.STOPPED) and not is_paused(status.early_end)
    return looks_stopped and (is_restarting or (job.failure == INTERRUPTED and job.recoveries > 0))


def is_active(job: Job, status: JobStatus) -> bool:
    """Return True if a run trains, or may do so again without another `submit` or `resume`."""
    return _has_attempt(job, status) or status.awaits_recovery or status.awaits_search


def _has_attempt(job: Job, status: JobStatus) -> bool:
    # Until a resume has submitted its job, the hosts still report the previous attempt.
    return not status.over or (job.failure is None and is_alive(job.submitter))


def refuse_active(seen: Sequence[tuple[Job, JobStatus]], names: Sequence[str], resumed: Collection[str] = ()) -> None:
    """Raise ConflictError if one of the runs of some names keeps `submit` or `resume` from starting an attempt.

    Args:
        resumed: ids of the runs to resume. They need not wait for their watcher to do that.
    """
    for job, status in seen:
        if _has_attempt(job, status) if job.run_id in resumed else is_active(job, status):
            name = next(name for name in names if name in (job.job_name, job.series))
            state = State.STARTING if status.over and _has_attempt(job, status) else status.state
            awaited = "recovery" if status.awaits_recovery else "its search" if status.awaits_search else ""
            stop = f"stop it with `kuiper stop {job.run_id if job.smoke else name}`"
            raise ConflictError(
                f"job {job.job_name!r} is {state} as {job.run_id} in {job.run_dir}"
                + (f", and awaits {awaited}" if awaited else ""),
                f"wait for it, or {stop}" if resumed else f"wait for it, {stop}, or give this job another job_name",
            )


def runs_to_stop(
    newest: Sequence[Job], of_name: Sequence[tuple[Job, JobStatus]], stopped: Collection[str]
) -> list[Job]:
    """Return the runs that `stop NAME` ends: the newest ones, and all others that are active or only partly stopped.

    Args:
        stopped: ids of the runs that an earlier `stop` has tried to end.
    """

    def may_run(job: Job, status: JobStatus) -> bool:
        is_partly_stopped = job.run_id in stopped and any(one.is_unaccounted_for for one in status.processes)
        return is_active(job, status) or is_partly_stopped

    known = {job.run_id for job in newest}
    return [*newest, *(job for job, status in of_name if job.run_id not in known and may_run(job, status))]


def is_removable(job: Job, status: JobStatus) -> bool:
    """Return True if `clean` may remove a run, because it is certain not to be active."""
    return status.reached and not is_active(job, status)
