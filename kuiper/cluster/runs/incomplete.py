"""Jobs of a study that have lost a process before their first step, as when a reboot empties the queue of a host."""

from collections.abc import Sequence

from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.recovery_record import has_recover, is_watched
from kuiper.cluster.runs.states import JobStatus, ProcessStatus, State
from kuiper.cluster.runs.watch import Seen
from kuiper.errors import Cause


def lost_before_start(job: Job, status: JobStatus) -> list[ProcessStatus]:
    """Return the lost processes of a study's job that has not begun to train, and was not stopped."""
    if not job.series or job.scheduled or not status.processes or not status.phase.is_recoverable:
        return []
    first = status.processes[0]
    is_training = first.state is State.RUNNING and not first.starting
    has_trained = first.state is not State.QUEUED and (first.step is not None or is_training)
    has_begun = has_trained if status.processes[1:] else first.began  # A script records no step for a long time.
    lost = [one for one in status.processes if one.reached and one.cause in (Cause.REBOOTED, Cause.LOST)]
    return [] if has_begun or job.stranded else lost


def incomplete(seen: Sequence[Seen]) -> list[Seen]:
    """Return the jobs with such processes, apart from those that a recovery or another machine is in charge of."""
    found = [(job, status) for job, status in seen if lost_before_start(job, status)]
    return [(job, status) for job, status in found if not (job.found or has_recover(job) or is_watched(job))]


def due_for_restart(found: Sequence[Seen], seen: Sequence[Seen]) -> list[Job]:
    """Return the incomplete jobs that a watch starts again after a reboot.

    A job of several processes qualifies only while its study goes on. A reboot may end all jobs of one process.
    """
    running = {job.series for job, status in seen if not status.over}
    rebooted = [
        job for job, status in found if status.reached and any(one.cause is Cause.REBOOTED for one in status.processes)
    ]
    return [job for job in rebooted if job.series in running or len(job.processes) == 1]
