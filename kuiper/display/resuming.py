"""What a crash would cost a running job, and what `resume` would do with one that has ended early."""

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from kuiper.cluster.runs.incomplete import incomplete, lost_before_start
from kuiper.cluster.runs.ledger import Job, config_of, unit_of
from kuiper.cluster.runs.saved_step import saved_step
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.submits import word_for
from kuiper.display.cells import is_study
from kuiper.display.output import span
from kuiper.errors import Cause, KuiperError
from kuiper.results.caveats import lost_at
from kuiper.results.early_end import is_paused

if TYPE_CHECKING:
    from kuiper.cluster.runs.states import JobStatus

_SHOWN = 3


def resume_lines(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> Iterator[str]:
    """Yield how much of the work of each running or interrupted job its checkpoints hold."""
    seen = list(zip(jobs, statuses, strict=True))
    running = [(job, status) for job, status in seen if _trains(status) and job.kind.has_checkpoints]
    running.sort(key=lambda pair: not _obstacle(pair[1]))
    for job, status in running[:_SHOWN]:
        yield f"{job.job_name} has {_checkpoint_text(job, status)}"
    pairs = [(job, status) for job, status in seen if _was_interrupted(status)]
    pairs.sort(key=lambda pair: not _loss_warning(pair[1]))
    is_queued = any(job.scheduled and not status.over for job, status in seen)
    word = word_for(jobs) if pairs and is_study(jobs) and not is_queued else ""
    for job, status in pairs[:_SHOWN]:
        yield _resume_text(job, status, job.run_id if word in ("", jobs[0].run_id) else word)
    if len(pairs) > _SHOWN:
        yield f"and {len(pairs) - _SHOWN} more jobs were interrupted"
    if found := incomplete(seen):
        yield _incomplete_text(found, word_for(jobs))


def _incomplete_text(found: Sequence[tuple[Job, JobStatus]], name: str) -> str:
    job, status = found[0]
    lost = lost_before_start(job, status)[0]
    who, them = (f"{len(found)} jobs have", "them") if found[1:] else (f"{job.job_name} has", "it")
    text = f"{who} lost {lost.name} on {lost.host} before training: {lost.reason}"
    return f"{text}; `kuiper resume {name}` restarts {them}"


def _checkpoint_text(job: Job, status: JobStatus) -> str:
    unit, last, due_in = unit_of(job), saved_step(status), status.processes[0].saving.due_in
    age = max(one.saving.ages.get(last or 0, 0.0) for one in status.processes)
    text = f"a checkpoint of {unit} {last}, {span(age)} old" if last else "no checkpoint"
    if last and _has_ceased(status):
        if job.found:
            return f"{text}; {_obstacle(status)}"
        remedy = f"`kuiper stop {job.run_id}` now, then `kuiper resume {job.run_id}`"
        return f"{text}; {_obstacle(status)}. To continue with all nodes: {remedy}{_loss_warning(status)}"
    if obstacle := _obstacle(status):
        return f"{text}; the next was skipped: {obstacle}" if last else f"{text}: {obstacle}"
    if due_in is None:
        return "; ".join(filter(None, [text, _setting(job)]))
    when = f"in {span(due_in)}" if due_in >= 1 else f"after this {unit}"
    return f"{text}; the {'next' if last else 'first'} is due {when}"


def _resume_text(job: Job, status: JobStatus, name: str) -> str:
    unit, first = unit_of(job), status.processes[0]
    reached, saved = first.step or 0, saved_step(status)
    if not job.kind.has_checkpoints:
        return (
            f"{job.job_name} reached {unit} {reached}; `kuiper resume {name}` restarts its script, which may continue"
        )
    deaths = [f"{one.name} died of {one.saving.died_of}" for one in status.processes if one.saving.died_of]
    why = _obstacle(status) or next(iter(deaths), "") or first.saving.plan.get("unsaved") or _setting(job)
    if not why and first.saving.was_killed:
        why = "it was killed at the end of the grace period; `stop --grace` allows more time"
    text, why = f"{job.job_name} reached {unit} {reached}", why and f": {why}"
    model_step = first.saving.model_step or reached
    model = f"\n  the saved model is that of {unit} {model_step}" if model_step < reached else ""
    if saved is None:
        return f"{text} without a checkpoint{why}{model}"
    where = f" in {job.found['submitter']}" if job.found else ""
    text += f"; `kuiper resume {name}`{where} continues it from {unit} {saved}{_loss_warning(status)}"
    lost = f"{unit} {reached} is" if reached == saved + 1 else f"{unit}s {saved + 1} to {reached} are"
    return f"{text}\n  {lost} not saved{why}{model}" if reached > saved else text + model


def _loss_warning(status: JobStatus) -> str:
    lost = lost_at(saved_step(status) or 0, (one.saving.resume_check for one in status.processes))
    return f"\n  warning: {lost['what']}; the checkpoint lacks that, so the result may differ" if lost else ""


def _has_ceased(status: JobStatus) -> bool:
    """Return True if a job has lost nodes, and keeps the default checkpoints from before that."""
    first = status.processes[0]
    return any(one["missing_from"] > (first.saving.plan.get("oldest") or math.inf) for one in first.degraded)


def _obstacle(status: JobStatus) -> str:
    if _has_ceased(status):
        return "checkpoints have ceased since the job lost nodes"
    return next(filter(None, (one.saving.unresumable or one.skipped_checkpoint for one in status.processes)), "")


def _setting(job: Job) -> str:
    """Name the setting that has replaced the checkpoints by time, if there is one."""
    with suppress(KuiperError):
        config = config_of(job)
        if interval := config["conf"].get("checkpoint_interval"):
            return f"checkpoint_interval is {interval}"
        if not (config["job"].get("recover") or config["job"].get("default_checkpoints")):
            return "its checkpoints are turned off"
    return ""


def _trains(status: JobStatus) -> bool:
    return status.state is State.RUNNING and any(first.reached and not first.starting for first in status.processes[:1])


def _was_interrupted(status: JobStatus) -> bool:
    """Return True if a job has ended during training, and only the user would continue it."""
    has_ended = status.over and status.state is not State.SUCCEEDED and not status.awaits_recovery
    has_trained = any(first.step and first.reached for first in status.processes[:1])
    is_refused = Cause.DIFFERENT_DATA in status.causes
    return has_ended and has_trained and status.diverged is None and not (is_refused or is_paused(status.early_end))
