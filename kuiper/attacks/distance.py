"""Attackers as far from the honest mean as honest rows are from each other (Shejwalkar & Houmansadr 2021)."""

import math
from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.arguments import require_choice
from kuiper.attacks._moments import mean_and_deviation, shifted
from kuiper.attacks.line import products_about_mean

Largest = Callable[[np.ndarray, np.ndarray, np.ndarray, float], float]
"""(squared distances (h, h), b (h,), a (h,), c) -> the largest gamma allowed; letters as in `_pushed`."""


def min_max(honest_hd: Tensor, count: int, *, direction: str = "unit", parameters: int | None = None) -> Tensor:
    """mu - gamma p with the largest gamma for which no honest row is farther from it than two are from each
    other (section IV-B; by the quadratic equation, not by bisection).

    Args:
        honest_hd: (h, d), h >= 1; not changed.
        count: attackers.
        direction: p: `unit`, mu / ||mu||; `std`, the deviation per coordinate; `sign`, the sign of mu. The paper has
            all three, and the authors' notebooks run the last two.
        parameters: the number of leading columns that are parameters; None for all. The others, such as BatchNorm's
            statistics, are attacked separately, because they are aggregated separately and would dominate mu.

    Returns:
        (count, d) in the input's dtype: one row expanded: copy it before you write to it.

    Raises:
        JobFailed: there is no honest row.
        SpecError: an unknown direction.
    """
    return _pushed(
        honest_hd,
        count,
        direction,
        lambda squared, b_h, a_h, c: min(
            _root(c, float(b), float(a) - float(squared.max())) for a, b in zip(a_h, b_h, strict=True)
        ),
        parameters,
    )


def min_sum(honest_hd: Tensor, count: int, *, direction: str = "unit", parameters: int | None = None) -> Tensor:
    """mu - gamma p with the largest gamma for which its squared distances to the honest rows sum to no more
    than an honest row's do (section IV-C). This is the paper's bound, the largest sum; the authors' code takes the
    smallest, which gives a smaller perturbation.

    Args, Returns, Raises: as `min_max`.
    """
    return _pushed(
        honest_hd,
        count,
        direction,
        lambda squared, b_h, a_h, c: _root(
            c * len(a_h), float(b_h.sum()), float(a_h.sum()) - float(squared.sum(1).max())
        ),
        parameters,
    )


def _pushed(honest_hd: Tensor, count: int, direction: str, largest: Largest, parameters: int | None = None) -> Tensor:
    if parameters is not None and parameters < honest_hd.shape[1]:
        parts = honest_hd.tensor_split((parameters,), dim=1)
        return torch.cat([_pushed(part, 1, direction, largest) for part in parts], dim=1).expand(count, -1)
    mean_d, deviation_d = mean_and_deviation(honest_hd)
    require_choice("direction", direction, ("std", "unit", "sign"))
    if direction == "std":
        along_d = deviation_d
    else:
        along_d = mean_d.sign() if direction == "sign" else mean_d / mean_d.norm().clamp_min(1e-300)
    size = float(along_d.norm())
    if size > 0:
        along_d = along_d * (float(deviation_d.norm()) / size)  # see `products_about_mean`
    products = products_about_mean(honest_hd, mean_d, along_d)
    # ||mu - gamma p - x_i||^2 = a_i - 2 gamma b_i + gamma^2 c
    h, c = len(honest_hd), float(products[-1, -1])
    a_h, b_h = products.diagonal()[:h], -products[:h, -1]
    squared_hh = a_h[:, None] + a_h - 2 * products[:h, :h]
    gamma = largest(squared_hh, b_h, a_h, c) if c > 0 else 0.0
    return shifted(mean_d, along_d, -gamma, honest_hd.dtype).expand(count, -1)


def _root(c: float, b: float, excess: float) -> float:
    """The largest gamma with c gamma^2 - 2 b gamma + excess <= 0, where 0 is one."""
    return (b + math.sqrt(max(b * b - c * excess, 0.0))) / c
