"""Local differential privacy: clients clip their updates and add noise before they send them."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
import torch

from kuiper import random
from kuiper.privacy.gaussian import add_normal


@dataclass(frozen=True)
class LocalPrivacy:
    """No privacy: updates are sent as they are. The base of all others."""

    def privatise(self, rows: torch.Tensor, seed: int, nodes: np.ndarray, step: int) -> torch.Tensor:
        """Return what clients send in place of their updates (k, d); the input may be changed."""
        return rows

    def epsilon(self, rounds: int) -> float | None:
        """Return the epsilon of a client after so many rounds; None where nothing is promised."""
        return None


@dataclass(frozen=True)
class Gaussian(LocalPrivacy):
    """The Gaussian mechanism on each update: scaled down to a norm of `clip` at most, then noise in every coordinate.

    Losses and numbers of samples are sent as they are.

    Args:
        clip: largest norm of an update.
        noise: standard deviation of the noise, as a multiple of `clip`.
        delta: probability with which epsilon may be exceeded.
        randomness: 'system' for noise from `os.urandom`, or 'seed' for noise that anyone who knows the seed can remove.
    """

    clip: float = 1.0
    noise: float = 1.0
    delta: float = 1e-5
    randomness: str = "seed"

    def privatise(self, rows: torch.Tensor, seed: int, nodes: np.ndarray, step: int) -> torch.Tensor:
        """Return clipped updates (k, d) with noise."""
        norms = torch.linalg.vector_norm(rows, dim=1, keepdim=True, dtype=torch.float64)
        rows = rows * (self.clip / norms.clamp(min=self.clip)).to(rows.dtype)
        for row, key in zip(rows, random.keys(seed, "local dp", nodes, step).tolist(), strict=True):
            if self.randomness == "system":
                add_normal(row, self.noise, self.clip, None)
            else:
                random.key_torch(key)
                row += torch.randn_like(row) * (self.clip * self.noise)
        return rows

    def epsilon(self, rounds: int) -> float | None:
        """Return the least epsilon of (epsilon, delta) after so many rounds of one client; inf without noise.

        Two updates of a client are up to 2 `clip` apart, whatever its data. The rounds together are one Gaussian
        mechanism with mu = 2 sqrt(rounds) / noise, of which delta is known exactly for every epsilon (Balle & Wang
        2018, theorem 8; Dong, Roth & Su 2022, corollary 1).
        """
        if not rounds or not self.noise:
            return math.inf if rounds else 0.0
        return _least(lambda epsilon: _delta(epsilon, 2 * math.sqrt(rounds) / self.noise) <= self.delta)


@dataclass(frozen=True)
class Forked(LocalPrivacy):
    """The mechanism of a fork, which adds to the epsilon of its parent.

    Args:
        earlier: the epsilon and delta of the parent's Gaussian mechanism; None if it had none.
        later: rounds of the parent after the checkpoint. The fork skips their noise, which would cancel out.
        first: the round that the fork starts from.
    """

    own: LocalPrivacy
    earlier: Sequence[float] | None
    later: int
    first: int

    def privatise(self, rows: torch.Tensor, seed: int, nodes: np.ndarray, step: int) -> torch.Tensor:
        return self.own.privatise(rows, seed, nodes, step + self.later)

    def epsilon(self, rounds: int) -> float | None:
        """Compose the most frequently selected clients of both runs: the squares of their mu add up."""
        if self.earlier is None or type(self.own) is not Gaussian or not self.own.noise:
            return None if self.own.epsilon(1) is None else math.inf
        (before, delta), own = self.earlier, self.own
        mu = math.hypot(_least(lambda mu: _delta(before, mu) >= delta), 2 * math.sqrt(rounds) / own.noise)
        return _least(lambda epsilon: _delta(epsilon, mu) <= own.delta)


def _least(suffices: Callable[[float], bool]) -> float:
    """Return the least positive number that meets a monotone condition, by bisection."""
    low, high = 0.0, 1.0
    while not suffices(high):
        low, high = high, 2 * high
    for _ in range(60):
        middle = (low + high) / 2
        low, high = (low, middle) if suffices(middle) else (middle, high)
    return high


def _delta(epsilon: float, mu: float) -> float:
    """Return Phi(mu/2 - epsilon/mu) - exp(epsilon) Phi(-mu/2 - epsilon/mu)."""
    points = torch.tensor([mu / 2 - epsilon / mu, -mu / 2 - epsilon / mu], dtype=torch.float64)
    first, second = torch.special.log_ndtr(points).tolist()
    return math.exp(first) - math.exp(epsilon + second)
