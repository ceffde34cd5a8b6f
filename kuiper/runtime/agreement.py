"""The processes of a job agree on the checkpoint from which they continue."""

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from kuiper._base.roles import SERVER
from kuiper.algorithms.base import Algorithm
from kuiper.link import Link
from kuiper.link.transport.attendance import Notify
from kuiper.record.checkpoints import KEPT
from kuiper.runtime.rollback import Rollback


async def agree_on_step(
    config: Mapping[str, Any],
    algorithm: Algorithm,
    link: Link,
    rollback: Rollback,
    notify: Notify,
    first_step: Callable[[], int],
) -> int:
    """Return the newest step of which every process has a checkpoint, and agree on the rollbacks that are left.

    Each process offers the steps of its undamaged checkpoints, and rank 0 chooses one.

    Args:
        first_step: returns the step if no checkpoint can be used, or raises an error.

    Raises:
        JobFailed: there is no such step, and the job has trained.
    """
    job, processes, placement = algorithm.job, config["processes"], link.transport.attendance.placement
    mine = job.checkpoints.undamaged()

    def needs(rank: int, saved: Mapping[str, Any]) -> bool:
        """A process without a part in a step (it was gone, or too slow for the quorum) needs no checkpoint of it."""
        has_state = algorithm.stateful or placement.roles[rank] == SERVER
        return has_state and bool(np.isin(placement.blocks[rank], saved["present"]).any())

    def choose(offers: dict[int, list[float]]) -> list[float]:
        """Return the step, the time on the job's clock there, and the fewest restarts that any process has left."""
        restarts = min(rollback.restarts, *(offer[0] for offer in offers.values()))
        accepted = config["job"].get("lost_state") or {}  # by `resume --accept-loss`
        for step in mine:
            if (part := job.checkpoints.load(step)) is None:
                continue
            saved = part[0]["serve"]
            lacking = [rank for rank, (_, *steps) in offers.items() if step not in steps and needs(rank, saved)]
            if not lacking or (step == accepted.get("step") and set(lacking) <= set(accepted["ranks"])):
                for rank in lacking:
                    nodes = processes[rank]["nodes"]
                    notify("gone", rank=rank, nodes=nodes, reason="its checkpoints were lost with its host")
                    notify("joined", rank=rank, nodes=nodes, step=step + 1)
                return [step, max(saved["times"]), restarts]
            names = ", ".join(processes[rank]["name"] for rank in lacking)
            job.recorder.log.warning("%s %d is not whole at %s", job.unit, step, names)
        return [first_step(), 0.0, restarts]

    offered = [rollback.restarts, *(mine + [-1] * KEPT)[:KEPT]]
    step, elapsed, rollback.restarts, _ = await link.group.consult(1, offered, choose)
    link.set_times(np.full(len(link.nodes), elapsed))
    return int(step)
