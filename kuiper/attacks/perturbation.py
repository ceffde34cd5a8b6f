"""A small change of the honest mean, as large as the rule still selects."""

import math
from functools import cache

import torch
from torch import Tensor

from kuiper.aggregation import Rule
from kuiper.aggregation.arguments import require_choice
from kuiper.attacks._moments import mean_and_deviation, shifted
from kuiper.attacks.line import Line
from kuiper.attacks.optimal import maximum
from kuiper.errors import SpecError

CHANGED = ("one", "all")
_LARGEST = 1e4
"""Of gamma, in units in which the honest rows are 1 from their mean."""


def small_perturbation(
    honest_hd: Tensor,
    count: int,
    *,
    rule: Rule,
    changed: str = "one",
    coordinate: int | None = None,
    evaluations: int = 32,
) -> Tensor:
    """mu + gamma E with the largest gamma at which the rule still selects the row (El Mhamdi, Guerraoui & Rouault
    2018, "The hidden vulnerability", section 3).

    In d dimensions, rows that lie sqrt(d) apart leave that much room for a change in a single coordinate. gamma is
    doubled for as long as the attackers' rows have weight in the rule's result, then bisected. Of a rule whose
    result is no weighted mean of rows, like the median or Bulyan, gamma is what moves its result farthest.

    Args:
        honest_hd: (h, d), h >= 1; not changed.
        count: attackers.
        rule: what the receiver will apply; only a copy of its state is touched.
        changed: E: `one` coordinate, against norms of finite p (section 3.2), or `all` (section 3.3).
        coordinate: which; None for that of the largest deviation.
        evaluations: of the rule, at most.

    Returns:
        (count, d) in the input's dtype: one row expanded: copy it before you write to it.

    Raises:
        JobFailed: there is no honest row.
        SpecError: `changed` is neither, or there is no such coordinate.
    """
    mean_d, deviation_d = mean_and_deviation(honest_hd)
    d = len(mean_d)
    require_choice("small_perturbation: changed", changed, CHANGED)
    if coordinate is not None and not 0 <= coordinate < d:
        raise SpecError(f"small_perturbation: coordinate = {coordinate} of {d}", f"write one from 0 to {d - 1}")
    if not count or not d:
        return honest_hd.new_empty((count, d))
    unit = float(deviation_d.norm())
    if changed == "all":
        unit /= math.sqrt(d)
        along_d = torch.full_like(mean_d, unit)
    else:
        along_d = torch.zeros_like(mean_d)
        if coordinate is None:
            coordinate = int((deviation_d.numpy() if deviation_d.is_cpu else deviation_d).argmax())
        along_d[coordinate] = unit
    gamma = _edge(Line(honest_hd, count, rule, mean_d, deviation_d, along_d), evaluations, unit) if unit else 0.0
    return shifted(mean_d, along_d, gamma, honest_hd.dtype).expand(count, -1)


def _edge(line: Line, evaluations: int, steepest: float) -> float:
    """Return the largest gamma of a line at which its attackers have weight, within so many evaluations."""
    share = line.influence(1.0)
    if share is None:
        moved = cache(line.moved)  # the search looks on both sides of 0
        return abs(maximum(lambda gamma: moved(abs(gamma)), 10.0, evaluations - 1, steepest * 1e3))
    low, high = (1.0, 2.0) if share else (0.0, 1.0)
    left = evaluations - 1
    while share and high <= _LARGEST and left:
        share, left = line.influence(high), left - 1
        low, high = (high, 2 * high) if share else (low, high)
    while left and not share and high - low > 1e-3 * high:
        middle, left = (low + high) / 2, left - 1
        low, high = (middle, high) if line.influence(middle) else (low, middle)
    return low
