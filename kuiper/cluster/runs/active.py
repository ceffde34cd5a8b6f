"""The phase of a run, and what each command may do in it. The functions here do no I/O."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.phase import Phase
from kuiper.cluster.runs.states import INTERRUPTED, JobStatus, State
from kuiper.errors import Cause, ConflictError
from kuiper.results.early_end import is_paused
from kuiper.spec.hostnames import LOCAL

FINAL_CAUSES = {Cause.DURATION, Cause.DIVERGED, Cause.REPEATED}
"""The causes of failures that the spec asks for, or that would only happen again."""


@dataclass(frozen=True)
class Marks:
    """Facts about a run on the submitting machine, besides its job.json.

    Attributes:
        is_submitting: the command in its `submitter` is alive.
        is_stopped: `stop` has marked it.
        is_watched: a watcher is in charge of it.
        is_restarting: a recovery has begun to stop its attempt.
        is_moved: the run directory that its records name no longer exists.
    """

    is_submitting: bool = False
    is_stopped: bool = False
    is_watched: bool = False
    is_restarting: bool = False
    is_moved: bool = False


def phase_of(job: Job, status: JobStatus, marks: Marks) -> Phase:
    """Derive the phase of a run from its record, the status that its hosts report, and its marks."""
    is_starting = marks.is_submitting and job.failure is None  # The hosts may still report the previous attempt.
    has_attempt = is_starting or not status.over
    is_cancelled = status.state is State.STOPPED and not is_paused(status.early_end) and job.scheduled
    if marks.is_stopped or status.stopped_elsewhere or is_cancelled or not status.causes.isdisjoint(FINAL_CAUSES):
        return Phase.ENDING if has_attempt else Phase.CLOSED
    if _defect(job, status, marks):
        return Phase.RECOVERING if marks.is_watched else Phase.DEFUNCT
    if marks.is_watched and is_left_over(job) and not has_attempt:
        return Phase.AWAITS_PLACE
    if marks.is_watched and _is_interrupted(job, status, marks):
        return Phase.RECOVERING if has_attempt else Phase.AWAITS_RECOVERY
    if has_attempt:
        return Phase.STARTING if is_starting else Phase.LIVE
    return Phase.AWAITS_SEARCH if marks.is_watched and is_paused(status.early_end) else Phase.IDLE


def with_phase(job: Job, status: JobStatus, marks: Marks) -> JobStatus:
    """Add the phase to a status, and correct its state where the hosts alone give a wrong picture."""
    status = replace(status, phase=phase_of(job, status, marks))
    if status.phase is Phase.AWAITS_PLACE:
        reason = f"{job.submit_limit}: the watcher submits it when a place is free"
        return replace(status, state=State.QUEUED, reason=reason)
    if marks.is_stopped and is_left_over(job) and status.over:
        return replace(status, state=State.STOPPED, reason="")
    if status.phase in (Phase.DEFUNCT, Phase.RECOVERING) and (defect := _defect(job, status, marks)):
        is_staged = all(one.state is not State.PLANNED for one in status.processes)
        resumes = job.resumes or job.origin or (is_staged and job.series and not job.scheduled)
        remedy = f"run `kuiper resume {job.series or job.run_id}`" if resumes else "submit it again"
        return replace(status, state=State.LOST, reason=defect if marks.is_watched else f"{defect}; {remedy}")
    if not marks.is_watched and is_server_left_alone(job, status):
        host, has_failed = job.processes[0].host, any(one.cause for one in status.processes[1:])
        reason = f"{'the workers have failed' if has_failed else 'all workers have ended'}, and {host} does not answer"
        if not job.found:
            reason += f"; if it is gone, `kuiper stop {job.run_id} --give-up {host}` frees the job"
        return replace(status, state=State.LOST if has_failed else status.state, reason=reason)
    return replace(status, reason=_scheduled_reason(job, status, marks))


def is_server_left_alone(job: Job, status: JobStatus) -> bool:
    """Return True if the host of rank 0 does not answer, and all other processes are known to have ended."""
    if job.scheduled or len(status.processes) < 2 or status.alive or not status.phase.has_attempt:
        return False
    return status.processes[0].is_unaccounted_for and all(one.state.final for one in status.processes[1:])


def _scheduled_reason(job: Job, status: JobStatus, marks: Marks) -> str:
    """Return the reason of a status, with what the stored end of a scheduler's job may lack."""
    if not (job.scheduled and status.processes and status.reached):
        return status.reason
    first = status.processes[0]
    if status.state is State.STOPPED and first.reason:
        return status.reason or f"{first.name}: {first.reason}"
    if status.state is State.LOST and marks.is_moved and job.host_runs[0].address.host == LOCAL and not first.began:
        return f"it has not started, and {job.origin} was moved; run `kuiper resume {job.series or job.run_id}`"
    return status.reason


def is_left_over(job: Job) -> bool:
    """Return True if a scheduler has refused the last attempt of a run at its submit limit."""
    return bool(job.failure and job.submit_limit)


def _defect(job: Job, status: JobStatus, marks: Marks) -> str:
    """Return why an attempt that is queued or has processes can never train; "" if it can."""
    has_survivors = status.state is State.LOST and status.alive
    if marks.is_submitting or not (has_survivors or status.state in (State.QUEUED, State.STARTING, State.RUNNING)):
        return ""
    if marks.is_moved and job.scheduled and job.host_runs[0].address.host == LOCAL and status.state is State.QUEUED:
        return f"its job in the queue cannot start, because it was submitted from {job.origin}, which was moved"
    unstarted = [one.name for one in status.processes if one.reached and one.state in (State.PLANNED, State.STAGED)]
    if job.submitter and unstarted and not status.processes[0].has_stepped:
        return f"{INTERRUPTED} before it had started {unstarted[0]}"
    return ""


def _is_interrupted(job: Job, status: JobStatus, marks: Marks) -> bool:
    has_lost_nodes = any(one["back_at"] is None for one in status.degraded) and State.LOST in job.seen.values()
    return (
        status.state in (State.LOST, State.FAILED)
        or (status.state is State.SUCCEEDED and has_lost_nodes and not job.scheduled)
        or (status.state.final and is_between_attempts(job, status, marks.is_restarting))
    )


def is_between_attempts(job: Job, status: JobStatus, is_restarting: bool) -> bool:
    """Return True if a run looks stopped only because its recovery has not finished."""
    looks_stopped = status.state in (State.STOPPING, State.STOPPED) and not is_paused(status.early_end)
    return looks_stopped and (is_restarting or (job.failure == INTERRUPTED and job.recoveries > 0))


def refuse_active(seen: Sequence[tuple[Job, JobStatus]], names: Sequence[str], resumed: Collection[str] = ()) -> None:
    """Raise ConflictError if one of the runs of some names keeps `submit` or `resume` from starting an attempt.

    Args:
        resumed: ids of the runs to resume. They need not wait for their watcher to do that.
    """
    for job, status in seen:
        if status.phase.has_attempt if job.run_id in resumed else status.phase.is_active:
            name = next(name for name in names if name in (job.job_name, job.series))
            if status.over and is_server_left_alone(job, status):
                raise ConflictError(f"job {job.job_name!r} may still have a server, as {job.run_id}", status.reason)
            state = State.STARTING if status.over and status.phase.has_attempt else status.state
            awaited = "its search" if status.phase is Phase.AWAITS_SEARCH else "recovery" * status.awaits_recovery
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
        return status.phase.is_active or is_partly_stopped

    known = {job.run_id for job in newest}
    return [*newest, *(job for job, status in of_name if job.run_id not in known and may_run(job, status))]


def is_removable(status: JobStatus) -> bool:
    """Return True if `clean` may remove a run, because it is certain not to be active."""
    return status.reached and not status.phase.is_active
