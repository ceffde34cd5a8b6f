"""Counts of the attackers' messages that honest nodes accept, and of those that the attack has altered."""

import numpy as np

from kuiper._base.roles import ATTACK_COUNTS, SERVER, SHARE_COUNTS, WORKER
from kuiper.attacks.adversary import Adversary
from kuiper.link.transport.base import Traffic


class AttackCounter:
    """Adds `ATTACK_COUNTS` and `SHARE_COUNTS` to the traffic of a link. It reads only node ids, never a tensor.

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
        if not adversary.alters_messages:
            return
        accepted = np.ones(len(senders), bool) & adversary._is_active(steps)
        if receivers is not None:
            accepted &= ~self._byzantine[receivers]
        counted = accepted & self._byzantine[senders]
        if total := int(accepted.sum()):
            over_f = _gathers_over_f(adversary, counted, receivers)
            self._traffic.add(**dict(zip(SHARE_COUNTS[role], (total, over_f), strict=True)))
        if messages := int(counted.sum()):
            altered = messages if tampered or adversary.acts_on not in ("gather", "neighbours") else 0
            self._traffic.add(**dict(zip(ATTACK_COUNTS[role], (messages, altered), strict=True)))


def _gathers_over_f(adversary: Adversary, attacking: np.ndarray, receivers: int | np.ndarray | None) -> int:
    """Return how many receivers have more attackers among their messages (m,) than their aggregator's f."""
    if (f := adversary._f_for(len(attacking))) is None:
        return 0
    counts = np.bincount(receivers[attacking]) if isinstance(receivers, np.ndarray) else attacking.sum()
    return int(np.sum(counts > f))
