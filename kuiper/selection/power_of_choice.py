"""Power-of-choice selection (Cho, Wang & Joshi 2020)."""

import math

import numpy as np

from kuiper.random import uniforms
from kuiper.selection.sampling import sample
from kuiper.selection.selector import Selector, credible, registered, with_stragglers


class PowerOfChoice(Selector):
    """The clients with the highest loss among d candidates, drawn in proportion to their samples.

    This is the paper's rpow-d: a client's loss is that of its last round, here the root of the mean squared loss,
    so that nobody is asked for a loss only to be left out. A client that never took part comes first.

    Args:
        candidates: d as a multiple of the clients to select, at least 1, where it is weighted random selection.

    Attributes:
        sizes: (n,) the samples that each client holds, which the job sets. None takes those of `register`, which
            are only the samples of one round.
    """

    _state_arrays = ("samples", "loss")
    sizes: np.ndarray | None = None

    def __init__(self, candidates: float = 2.0) -> None:
        self.candidates = candidates
        self.samples = self.loss = np.zeros(0)

    def register(self, nodes: np.ndarray, samples: np.ndarray, seconds: np.ndarray) -> None:
        self.samples = np.zeros(int(nodes.max(initial=-1)) + 1)
        self.samples[nodes] = np.where(credible(samples), samples, 0.0)
        self.loss = np.full(len(self.samples), np.inf)

    def select(self, round: int, count: int, available: np.ndarray, seed: int) -> np.ndarray:
        available = registered(available, len(self.samples))
        most = math.ceil(self.candidates * count)
        sizes = self.samples if self.sizes is None else self.sizes
        drawn = sample(available, sizes[available], most, seed, "candidates", round)
        ties = uniforms(seed, "equal losses", round, drawn)
        return np.sort(drawn[np.lexsort((ties, -self.loss[drawn]))[:count]])

    def update(
        self, round: int, nodes: np.ndarray, utility: np.ndarray, seconds: np.ndarray, finished: np.ndarray
    ) -> None:
        loss = utility / np.maximum(self.samples[nodes], 1.0)
        self.loss[nodes] = with_stragglers(loss, finished, self.loss[nodes])
