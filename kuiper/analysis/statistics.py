"""Tests of differences between the seeds of methods."""

import math
from collections.abc import Sequence

import numpy as np
import scipy  # It imports `special` at the first use, which `load` does not wait for.

LEVEL = 0.05
"""Family-wise: of the tests of one column of a table together."""
ROUNDING = 2 * float(np.finfo(np.float32).eps)
"""Relative error of a difference of two scores, which may have been computed in float32."""


def paired_p(first: Sequence[float], second: Sequence[float]) -> float:
    """Return the two-sided p-value of Student's paired t-test.

    Args:
        first, second: values of two methods, seed by seed; at least two.

    Returns:
        1 if all pairs are equal. If all differ by the same amount, the t statistic is undefined, and the result is
        that of the sign test, 2^(1 - n): few test samples or evaluations make equal differences likely. Equal means
        equal up to `ROUNDING`, because a t-test would take rounding errors for a tiny variance.
    """
    difference = np.asarray(first, dtype=float) - np.asarray(second, dtype=float)
    rounding = ROUNDING * np.abs([first, second]).max()
    if np.ptp(difference) <= rounding:
        if abs(difference.mean()) <= rounding:
            return 1.0
        return 0.5 ** (len(difference) - 1)
    error = difference.std(ddof=1) / np.sqrt(len(difference))
    return float(2 * scipy.special.stdtr(len(difference) - 1, -abs(difference.mean() / error)))


def welch_p(first: Sequence[float], second: Sequence[float]) -> float:
    """Return the two-sided p-value of Welch's t-test, for values that are not paired; each method has at least two.

    If neither method's values vary, the t statistic is undefined, and the result is that of the permutation test.
    """
    samples = np.asarray(first, dtype=float), np.asarray(second, dtype=float)
    difference = abs(samples[0].mean() - samples[1].mean())
    rounding = ROUNDING * np.abs([*first, *second]).max()
    if max(map(np.ptp, samples)) <= rounding:
        return 1.0 if difference <= rounding else 2 / math.comb(len(first) + len(second), len(first))
    error, freedom = _welch(first, second)
    return float(2 * scipy.special.stdtr(freedom, -difference / error))


def welch_half_width(first: Sequence[float], second: Sequence[float]) -> float | None:
    """Return the half-width of Welch's confidence interval for a difference of means; None without two values each."""
    if min(len(first), len(second)) < 2:
        return None
    if not (np.ptp(first) or np.ptp(second)):
        return 0.0
    error, freedom = _welch(first, second)
    return float(scipy.special.stdtrit(freedom, 1 - LEVEL / 2) * error)


def _welch(first: Sequence[float], second: Sequence[float]) -> tuple[float, float]:
    """Return the standard error of the difference of two means, and its degrees of freedom."""
    variances = np.array([np.var(sample, ddof=1) / len(sample) for sample in (first, second)])
    freedom = variances.sum() ** 2 / (variances**2 / [len(first) - 1, len(second) - 1]).sum()
    return float(np.sqrt(variances.sum())), float(freedom)


def holm(p_values: Sequence[float]) -> list[float]:
    """Return p-values adjusted for being several, after Holm (1979), in the order given.

    The smallest of m is multiplied by m, the next by m - 1 and so on; none becomes less than one before it.
    """
    order = np.argsort(p_values, kind="stable")
    factors = np.arange(len(p_values), 0, -1)
    adjusted = np.empty(len(p_values))
    adjusted[order] = np.minimum(np.maximum.accumulate(np.asarray(p_values, dtype=float)[order] * factors), 1)
    return [float(p) for p in adjusted]
