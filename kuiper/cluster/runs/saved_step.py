"""The step from which a job can be resumed."""

from kuiper.cluster.runs.states import JobStatus


def saved_step(status: JobStatus) -> int | None:
    """Return the step of the job's newest complete checkpoint; None if it has none that can be resumed.

    A checkpoint needs no part of a process that the job had lost by then.
    """
    first = status.processes[0]
    plan = first.saving.plan
    writers = plan.get("writers", [0])
    gone = [one for one in first.degraded if one["back_at"] is None and one["missing_from"]]
    absent = {one["rank"] for one in gone if one["missing_from"] <= (first.checkpoint or 0)}
    present = {rank: one for rank, one in enumerate(status.processes) if rank not in absent}
    for rank, one in present.items():
        needs_one = one.skipped_checkpoint or (rank in writers and one.reached and one.began)
        if one.saving.unresumable or (one.checkpoint is None and (needs_one or rank == 0)):
            return None
    newest = min(one.checkpoint for one in present.values() if one.checkpoint is not None)
    parts = [set(one.saving.ages) for rank, one in present.items() if rank in writers and one.saving.ages]
    if plan.get("same_step") and parts:
        common = set.intersection(*parts)
        return min(newest, max(common)) if common else None
    return newest
