"""Selection in turn."""

import numpy as np

from kuiper.selection.selector import Selector, registered


class RoundRobin(Selector):
    """The clients that have waited longest, by id where that is equal.

    Where all are available, this is 0..k-1, k..2k-1 and so on. One that was away is next when it is back.
    """

    _reads_utility = False
    _state_arrays = ("last_round",)

    def __init__(self) -> None:
        self.last_round = np.zeros(0, np.int64)

    def register(self, nodes: np.ndarray, samples: np.ndarray, seconds: np.ndarray) -> None:
        self.last_round = np.zeros(int(nodes.max(initial=-1)) + 1, np.int64)

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        available = registered(available, len(self.last_round))
        if count >= len(available):
            return np.sort(available)
        turns = self.last_round[available] * len(self.last_round) + available  # all different
        return np.sort(available[np.argpartition(turns, count)[:count]])

    def update(
        self, round: int, nodes: np.ndarray, utility: np.ndarray, seconds: np.ndarray, finished: np.ndarray
    ) -> None:
        self.last_round[nodes] = round
