"""Attackers that know the rule and search for the factor that moves its result farthest."""

import math
from collections.abc import Callable

from torch import Tensor

from kuiper.aggregation import Rule
from kuiper.attacks._moments import mean, mean_and_deviation, shifted
from kuiper.attacks.line import Line

_GRID, _BEND, _GAIN = 0.6, 4.0, 1.01


def optimal_ipm(honest_hd: Tensor, count: int, *, rule: Rule, limit: float = 10.0, evaluations: int = 32) -> Tensor:
    """-eps mu with the eps in -limit..limit that maximises ||rule(honest rows and attackers) - mu||.

    The rule is tried on inner products, which are computed once; a rule that needs the coordinates themselves on a
    sample of them, where there are more than 4,096 (`Line`).

    Args:
        honest_hd: (h, d), h >= 1; not changed.
        count: attackers.
        rule: what the receiver will apply; only a copy of its state is touched.
        limit: of |eps|.
        evaluations: of the rule, at most. Where a rule selects, its result jumps as the factor grows, and a
            peak can be narrower than a hundredth of the range: 32 evaluations miss 2% of what a dense grid finds
            one time in twenty, 64 one in a hundred (mostly of bulyan, caf, dnc and signguard).

    Returns:
        (count, d) in the input's dtype: one row expanded: copy it before you write to it.

    Raises:
        JobFailed: there is no honest row.
    """
    mean_d = mean(honest_hd)
    if not count:
        return honest_hd.new_empty((0, honest_hd.shape[1]))
    line = Line(honest_hd, count, rule, mean_d, None, mean_d, from_origin=True)
    eps = maximum(lambda eps: line.moved(-eps), limit, evaluations, float(mean_d.norm()))
    return shifted(mean_d, mean_d, -1 - eps, honest_hd.dtype).expand(count, -1)


def optimal_alie(honest_hd: Tensor, count: int, *, rule: Rule, limit: float = 10.0, evaluations: int = 32) -> Tensor:
    """mu - z sigma with the z in -limit..limit that maximises ||rule(honest rows and attackers) - mu||.

    Args, Returns, Raises: as `optimal_ipm`.
    """
    mean_d, deviation_d = mean_and_deviation(honest_hd)
    if not count:
        return honest_hd.new_empty((0, honest_hd.shape[1]))
    line = Line(honest_hd, count, rule, mean_d, deviation_d, deviation_d)
    z = maximum(lambda z: line.moved(-z), limit, evaluations, float(deviation_d.norm()))
    return shifted(mean_d, deviation_d, -z, honest_hd.dtype).expand(count, -1)


def maximum(value: Callable[[float], float], limit: float, evaluations: int, steepest: float) -> float:
    """Return the argument in -limit..limit at which a function is largest, within a number of evaluations.

    A rule's result moves with the attackers until the rule rejects them, so the maximum is next to a jump. A
    grid, finest around 0, takes most evaluations. Then the interval is halved whose neighbouring slope,
    extrapolated, leads highest; the widest where none leads higher than the maximum so far.

    Args:
        steepest: slopes above it are jumps, and not carried on.
    """
    half = max(1, int(_GRID * evaluations) // 2)
    sizes = [limit * math.sinh(_BEND * k / half) / math.sinh(_BEND) for k in range(1, half + 1)]
    at = [-size for size in reversed(sizes)] + [0.0, *sizes]
    values = [value(factor) for factor in at]

    def slope(to: int, beside: int) -> float:
        if not 0 <= beside < len(at) or not math.isfinite(values[to] - values[beside]):
            return 0.0
        return min(max((values[to] - values[beside]) / abs(at[to] - at[beside]), 0.0), steepest)

    def promise(left: int) -> float:
        width = at[left + 1] - at[left]
        return max(values[left] + slope(left, left - 1) * width, values[left + 1] + slope(left + 1, left + 2) * width)

    def coarseness(left: int) -> float:
        return (at[left + 1] - at[left]) / (limit / 10 + abs(at[left] + at[left + 1]))

    promises = [promise(left) for left in range(len(at) - 1)]
    while len(at) < evaluations:
        left = max(range(len(promises)), key=promises.__getitem__)
        if promises[left] <= _GAIN * max(values):
            left = max(range(len(promises)), key=coarseness)
        middle = (at[left] + at[left + 1]) / 2
        at.insert(left + 1, middle)
        values.insert(left + 1, value(middle))
        promises.insert(left, 0.0)
        for near in range(max(left - 1, 0), min(left + 3, len(promises))):
            promises[near] = promise(near)
    return at[max(range(len(at)), key=values.__getitem__)]
