"""What `resume` would do with jobs that have ended early."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from kuiper.cluster.runs.ledger import Job, study_of, unit_of
from kuiper.cluster.runs.states import State
from kuiper.display.called import as_called
from kuiper.display.cells import is_study
from kuiper.results.early_end import is_paused

if TYPE_CHECKING:
    from kuiper.cluster.runs.states import JobStatus

_SHOWN = 3


def resume_lines(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> Iterator[str]:
    """Yield how far each interrupted job had trained, and how much of that its checkpoints hold."""
    pairs = [(job, status) for job, status in zip(jobs, statuses, strict=True) if _was_interrupted(status)]
    is_one_study = is_study(jobs) and len({job.job_name for job in jobs}) == len(jobs)  # Older runs need their ids.
    for job, status in pairs[:_SHOWN]:
        unit, first = unit_of(job), status.processes[0]
        reached = f"{job.job_name} reached {unit} {first.step}"
        skipped = [one for one in status.processes if one.skipped_checkpoint and one.checkpoint is None]
        if skipped or first.checkpoint is None:
            yield f"{reached} without a checkpoint" + "".join(f": {one.skipped_checkpoint}" for one in skipped[:1])
        else:
            step = min(one.checkpoint for one in status.processes if one.checkpoint is not None)
            name = study_of(jobs) if is_one_study else job.run_id
            yield as_called(f"{reached}; `kuiper resume {name}` continues it from {unit} {step}")
    if len(pairs) > _SHOWN:
        yield f"and {len(pairs) - _SHOWN} more jobs were interrupted"


def _was_interrupted(status: JobStatus) -> bool:
    """Return True if a job has ended during training, and only the user would continue it."""
    has_ended = status.over and status.state is not State.SUCCEEDED and not status.awaits_recovery
    has_trained = any(first.step and first.reached for first in status.processes[:1])
    return has_ended and has_trained and status.diverged is None and not is_paused(status.early_end)
