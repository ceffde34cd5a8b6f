"""Uniform selection in which the attackers have their share of each round."""

import numpy as np

from kuiper.random import numpy_generator
from kuiper.selection.random import Random


class Stratified(Random):
    """Each available client has the same chance, and the attackers' share is rounded up or down at random.

    Attributes:
        attackers: (b,) ids, which the job sets. Without any, this selects the same clients as `Random`.
    """

    attackers: np.ndarray = np.zeros(0, dtype=np.int64)

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        available = np.asarray(available, dtype=np.int64)
        if count >= len(available):
            return np.sort(available)
        is_attacker = np.isin(available, self.attackers)
        offset = numpy_generator(seed, "attackers' share", 0, round).integers(len(available))
        places = int(count * is_attacker.sum() + offset) // len(available)
        attackers = super().select(round, places, available[is_attacker], seed)
        return np.union1d(attackers, super().select(round, count - places, available[~is_attacker], seed))
