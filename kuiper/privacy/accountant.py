"""Epsilon of the Poisson-sampled Gaussian mechanism, from the Renyi accountant of Google's dp-accounting.

That library takes a second to import, so only the functions that need it do.
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from decimal import ROUND_CEILING, Context
from functools import cache
from typing import Any

DIGITS = 4
"""Significant digits of a calibrated noise multiplier. It is rounded up, so the value that is shown is the one used."""
Spent = Sequence[Sequence[float]]
"""Earlier releases, each as (noise multiplier, sampling rate, rounds)."""


def epsilon_of(noise: float, rate: float, rounds: int, delta: float, earlier: Spent = ()) -> float:
    """Return epsilon after so many rounds, for datasets that differ by one client, added or removed.

    Args:
        noise: the noise multiplier, above 0.
        rate: probability that a client takes part in a round.
        earlier: releases that come on top.

    >>> round(epsilon_of(1.0, 0.01, 1000, 1e-5), 2)
    2.1
    """
    from dp_accounting.rdp import compute_epsilon

    accountant = _one_round(noise, rate)
    rdp = sum(count * _one_round(*each).rdp for *each, count in (*earlier, (noise, rate, rounds)) if count)
    with _quiet():
        return float(compute_epsilon(accountant.orders, rdp, delta)[0]) if rounds or earlier else 0.0


@cache
def noise_for(epsilon: float, rate: float, rounds: int, delta: float, earlier: Spent = ()) -> float:
    """Return the smallest noise multiplier with which so many rounds, and `earlier` ones, stay within epsilon."""
    from dp_accounting import ComposedDpEvent, SelfComposedDpEvent, calibrate_dp_mechanism
    from dp_accounting.rdp import RdpAccountant

    def event(noise: float) -> Any:
        releases = (*earlier, (noise, rate, rounds))
        return ComposedDpEvent([SelfComposedDpEvent(_event(*each), count) for *each, count in releases])

    with _quiet():
        noise = calibrate_dp_mechanism(RdpAccountant, event, epsilon, delta)
    return float(Context(DIGITS, ROUND_CEILING).create_decimal(noise))


def _event(noise: float, rate: float) -> Any:
    from dp_accounting import GaussianDpEvent, PoissonSampledDpEvent

    return PoissonSampledDpEvent(rate, GaussianDpEvent(noise))


@cache
def _one_round(noise: float, rate: float) -> Any:
    from dp_accounting.rdp import RdpAccountant

    with _quiet():
        return RdpAccountant().compose(_event(noise, rate))


@contextmanager
def _quiet() -> Iterator[None]:
    """Hide the warnings about Renyi orders that the library leaves out; the bound of the others still holds."""
    absl, handler = logging.getLogger("absl"), logging.NullHandler()
    was_disabled, absl.disabled = absl.disabled, True
    logging.root.addHandler(handler)  # without any, absl configures the root logger
    try:
        yield
    finally:
        logging.root.removeHandler(handler)
        absl.disabled = was_disabled
