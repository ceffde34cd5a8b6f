"""The processes of a job agree on the checkpoint from which they continue."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np

from kuiper import registry
from kuiper._base.roles import SERVER
from kuiper.link import Link
from kuiper.link.placement import Placement
from kuiper.link.transport.attendance import Notify
from kuiper.record import Recorder
from kuiper.record.checkpoints import KEPT, CheckpointManager
from kuiper.runtime.rollback import Rollback


@dataclass(frozen=True)
class Agreement:
    """Each process offers the steps of its undamaged checkpoints, and rank 0 chooses one.

    Attributes:
        stateful: True if workers have state. Without it, only the checkpoints of servers are needed.
        first_step: returns the step if no checkpoint can be used, or raises an error.
    """

    config: Mapping[str, Any]
    placement: Placement
    checkpoints: CheckpointManager
    stateful: bool
    recorder: Recorder
    notify: Notify
    first_step: Callable[[], int]

    async def reach(self, link: Link, rollback: Rollback) -> int:
        """Return the newest step of which every process has a checkpoint, and agree on the rollbacks that are left.

        Raises:
            JobFailed: there is no such step, and the job has trained.
        """
        mine = self.checkpoints.undamaged()
        offered = [rollback.restarts, *(mine + [-1] * KEPT)[:KEPT]]
        choose = partial(self._choose, mine, rollback.restarts)
        step, elapsed, rollback.restarts, _ = await link.group.consult(1, offered, choose)
        link.set_times(np.full(len(link.nodes), elapsed))
        return int(step)

    def _choose(self, mine: list[int], restarts: float, offers: dict[int, list[float]]) -> list[float]:
        """Return the step, the time on the job's clock there, and the fewest restarts that any process has left."""
        processes = self.config["processes"]
        restarts = min(restarts, *(offer[0] for offer in offers.values()))
        accepted = self.config["job"].get("lost_state") or {}  # by `resume --accept-loss`
        for step in mine:
            if (part := self.checkpoints.load(step)) is None:
                continue
            saved = part[0]["serve"]
            lacking = [rank for rank, (_, *steps) in offers.items() if step not in steps and self._needs(rank, saved)]
            if not lacking or (step == accepted.get("step") and set(lacking) <= set(accepted["ranks"])):
                for rank in lacking:
                    nodes = processes[rank]["nodes"]
                    self.notify("gone", rank=rank, nodes=nodes, reason="its checkpoints were lost with its host")
                    self.notify("joined", rank=rank, nodes=nodes, step=step + 1)
                return [step, max(saved["times"]), restarts]
            names = ", ".join(processes[rank]["name"] for rank in lacking)
            self.recorder.log.warning("%s %d is not whole at %s", registry.unit(self.config["conf"]), step, names)
        return [self.first_step(), 0.0, restarts]

    def _needs(self, rank: int, saved: Mapping[str, Any]) -> bool:
        """A process without a part in a step (it was gone, or too slow for the quorum) needs no checkpoint of it."""
        has_state = self.stateful or self.placement.roles[rank] == SERVER
        return has_state and bool(np.isin(self.placement.blocks[rank], saved["present"]).any())
