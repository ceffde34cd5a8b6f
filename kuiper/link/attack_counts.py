"""Counts of the attackers' messages that honest nodes accept, and of those that the attack has altered."""

from __future__ import annotations

import numpy as np

from kuiper._base.roles import ATTACK_COUNTS, SERVER, WORKER
from kuiper.attacks.adversary import Adversary
from kuiper.link.transport.base import Traffic


class AttackCounter:
    """Adds `ATTACK_COUNTS` to the traffic of a link. It reads only node ids, never a tensor.

    Args:
        nodes: the number of node ids, including those of servers and of the observer.
    """

    def __init__(self, adversary: Adversary, nodes: int, traffic: Traffic) -> None:
        self._adversaries = {WORKER: adversary, SERVER: adversary.of(SERVER)}
        self._traffic = traffic
        self._byzantine = np.zeros(nodes, bool)
        for each in self._adversaries.values():
            self._byzantine[each.byzantine] = True

    def are_all_byzantine(self, senders: np.ndarray) -> bool:
        """Return True if a gather has no honest message, from which an omniscient attack could compute its own."""
        return bool(self._byzantine[senders].all())

    def count(
        self,
        role: str | None,
        steps: int | np.ndarray,
        senders: np.ndarray,
        receivers: int | np.ndarray | None,
        tampered: bool = False,
    ) -> None:
        """Count accepted messages.

        Args:
            role: of the senders (m,).
            steps: at which the messages were computed; one for all, or (m,).
            receivers: one for all, or (m,); None for an all-reduce.
            tampered: True if an omniscient attack was applied to them, with an honest message to work from.
        """
        role = SERVER if role == SERVER else WORKER
        adversary = self._adversaries[role]
        if not adversary._alters_messages:
            return
        counted = self._byzantine[senders] & adversary._is_active(steps)
        if receivers is not None:
            counted &= ~self._byzantine[receivers]
        if messages := int(counted.sum()):
            altered = messages if tampered or adversary.acts_on not in ("gather", "neighbours") else 0
            self._traffic.add(**dict(zip(ATTACK_COUNTS[role], (messages, altered), strict=True)))
