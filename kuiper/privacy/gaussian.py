"""The Poisson-sampled Gaussian mechanism on clients' updates (McMahan et al. 2018).

Letters: n clients, m updates, d values of each.
"""

import math
import os
from dataclasses import dataclass

import numpy as np
import torch

from kuiper import random
from kuiper._base.memory.buffers import empty
from kuiper._base.memory.pieces import spans

_BITS = 52


@dataclass(frozen=True)
class Gaussian:
    """The settings of central differential privacy, and its random draws.

    Args:
        clip: largest norm of an update.
        noise: standard deviation of the noise on the sum, as a multiple of `clip`; None if `epsilon` decides it.
        epsilon: the most that the whole job may spend; None if `noise` is given.
        delta: of the (epsilon, delta) guarantee.
        randomness: 'seed' for cohorts and noise that follow from the job's seed, or 'system' for `os.urandom`.
        _first: the round that a fork starts from.
        _earlier: the releases of its ancestors as (noise, rate, rounds); None if they had no guarantee.
        _later: rounds that they released after their checkpoints. A fork skips their noise, which would cancel out.
    """

    clip: float = 1.0
    noise: float | None = None
    epsilon: float | None = None
    delta: float = 1e-5
    randomness: str = "seed"
    _first: int = 0
    _earlier: tuple[tuple[float, ...], ...] | None = ()
    _later: int = 0

    @property
    def is_secret(self) -> bool:
        """True if the draws cannot be repeated."""
        return self.randomness == "system"

    def cohort(self, clients: int, rate: float, seed: int, step: int) -> np.ndarray:
        """Return the ascending ids of a round's clients. Each takes part independently with probability `rate`."""
        source = self._source(seed, "central dp cohort", step)
        return np.flatnonzero(_uniforms(clients, source) < rate)

    def clipped_sum(self, rows_md: torch.Tensor) -> torch.Tensor:
        """Return the sum (d,) float64 of updates, each scaled down to a norm of `clip`. Non-finite ones count as 0."""
        total, term = (empty(rows_md.shape[1:], rows_md, torch.float64) for _ in range(2))
        total.zero_()
        for row in rows_md:
            norm = float(torch.linalg.vector_norm(term.copy_(row)))
            if math.isfinite(norm):
                total.add_(term, alpha=self.clip / max(norm, self.clip))
        return total

    def add_noise(self, total_d: torch.Tensor, noise: float, seed: int, step: int) -> None:
        """Add N(0, (noise clip)^2) to each value of a float64 sum, in place."""
        add_normal(total_d, noise, self.clip, self._source(seed, "central dp noise", step))

    def _source(self, seed: int, purpose: str, step: int) -> np.random.BitGenerator | None:
        return None if self.is_secret else np.random.PCG64DXSM(int(random.keys(seed, purpose, step + self._later)))


def none() -> None:
    """Return no mechanism: the server aggregates updates as they are."""


def add_normal(values_d: torch.Tensor, noise: float, clip: float, source: np.random.BitGenerator | None) -> None:
    """Add N(0, (noise clip)^2) to each value in place, from a seeded generator or else from the operating system."""
    for span in spans(len(values_d), values_d):
        part = values_d[span]
        uniforms = torch.from_numpy(_uniforms(len(part), source)).to(part.device)
        part.add_(uniforms.mul_(2).sub_(1).erfinv_(), alpha=math.sqrt(2) * noise * clip)


def _uniforms(count: int, source: np.random.BitGenerator | None) -> np.ndarray:
    """Return float64 numbers strictly between 0 and 1, from a seeded generator or else from the operating system."""
    words = np.frombuffer(os.urandom(8 * count), np.uint64) if source is None else source.random_raw(count)
    return ((words >> np.uint64(64 - _BITS)).view(np.int64) + 0.5) * 2.0**-_BITS
