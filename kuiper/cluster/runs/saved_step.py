"""The step from which a job can be resumed."""

from kuiper.cluster.runs.states import JobStatus


def saved_step(status: JobStatus) -> int | None:
    """Return the step of the job's newest complete checkpoint; None if it has none that can be resumed."""
    plan = status.processes[0].saving.plan
    writers = plan.get("writers", [0])
    for rank, one in enumerate(status.processes):
        needs_one = one.skipped_checkpoint or (rank in writers and one.reached and one.began)
        if one.saving.unresumable or (one.checkpoint is None and (needs_one or rank == 0)):
            return None
    newest = min(one.checkpoint for one in status.processes if one.checkpoint is not None)
    parts = [set(one.saving.ages) for rank, one in enumerate(status.processes) if rank in writers and one.saving.ages]
    if plan.get("same_step") and parts:
        common = set.intersection(*parts)
        return min(newest, max(common)) if common else None
    return newest
