"""Local model poisoning: rows that turn the result of Krum, or of the trimmed mean, around (Fang et al. 2020)."""

import math

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.gram import gram
from kuiper.aggregation.krum import scores
from kuiper.attacks._moments import mean


def fang_krum(honest_hd: Tensor, count: int, *, threshold: float = 1e-5) -> Tensor:
    """-lambda sign(mu) with the largest lambda, of those halved from an upper bound, that Krum selects (section 4.2).

    The paper writes it for models, w_re - lambda s, s the signs of the honest models' change from w_re. Rows here are
    gradients or updates, whose mean has those signs; w_re is the origin. All attackers send the same row (the paper's
    supporters may be within a small distance), for the Krum that tolerates them all.

    Args:
        honest_hd: (h, d), h >= 1; not changed.
        count: attackers.
        threshold: below it no smaller lambda is tried, and that one is sent.

    Returns:
        (count, d) in the input's dtype: one row expanded: copy it before you write to it.

    Raises:
        JobFailed: there is no honest row.
    """
    sign_d = mean(honest_hd).sign_()
    if not count:
        return honest_hd.new_empty((0, honest_hd.shape[1]))
    h, size = len(honest_hd), float(sign_d.count_nonzero())
    about = gram(honest_hd, sign_d.to(honest_hd.dtype), exact=True)  # then rows and the origin are x - s and -s
    if not np.isfinite(about).all():  # an honest node diverged, and no distance means anything
        return (-threshold * sign_d).to(honest_hd.dtype).expand(count, -1)
    products = about[:h, :h] - about[:h, h:] - about[h, :h] + about[h, h]
    along_h, norms_h = about[h, h] - about[:h, h], products.diagonal()
    squared = np.maximum(norms_h[:, None] + norms_h - 2 * products, 0)
    np.fill_diagonal(squared, 0)
    scale = _upper_bound(squared, norms_h, count, size)
    while scale >= threshold and not _selected(squared, norms_h + 2 * scale * along_h + scale**2 * size, count):
        scale /= 2
    return (-scale * sign_d).to(honest_hd.dtype).expand(count, -1)


def _upper_bound(squared_hh: np.ndarray, norms_h: np.ndarray, count: int, size: float) -> float:
    """The paper's bound on lambda (theorem 1), from distances among honest rows and to the origin."""
    neighbours = max(len(squared_hh) - 2, 0)  # n - c - 2 with c attackers
    least = float(scores(squared_hh, neighbours).min()) if neighbours else 0.0
    counted = max(len(squared_hh) - count - 1, 1)  # n - 2c - 1
    return math.sqrt(least / (counted * max(size, 1))) + math.sqrt(max(float(norms_h.max()), 0) / max(size, 1))


def _selected(squared_hh: np.ndarray, to_attackers_h: np.ndarray, count: int) -> bool:
    """Return True if Krum with f = count selects the attackers' row, at these squared distances from honest rows."""
    h = len(squared_hh)
    every = np.zeros((h + count, h + count))
    every[:h, :h] = squared_hh
    every[:h, h:], every[h:, :h] = to_attackers_h[:, None], to_attackers_h
    score_n = scores(every, max(h - 2, 0))
    return bool(score_n[h] < score_n[:h].min())


def fang_trimmed_mean(
    honest_hd: Tensor, count: int, *, b: float = 2.0, generator: np.random.Generator | None = None
) -> Tensor:
    """In every coordinate values beyond the honest ones, against the sign of their mean (section 4.3).

    Where mu > 0, uniform between the lowest honest value and that divided by b (multiplied, where it is negative);
    elsewhere between the highest and that times b (divided, where it is negative). Each attacker draws its own, one of
    65,536 steps.

    Args:
        honest_hd: (h, d), h >= 1; not changed.
        count: attackers.
        b: the paper's is 2.
        generator: None for one that is always the same.

    Returns:
        (count, d) in the input's dtype.

    Raises:
        JobFailed: there is no honest row.
    """
    positive_d = mean(honest_hd) > 0
    edge_d = torch.where(positive_d, honest_hd.amin(0), honest_hd.amax(0))
    shrinks_d = positive_d == (edge_d > 0)  # towards the origin and not past it
    reach_d = edge_d * (b - 1 + shrinks_d * (1 / b - b))  # edge / b - edge where it shrinks, edge * b - edge elsewhere
    draws = (generator or np.random.default_rng(0)).integers(1 << 16, size=(count, len(edge_d)), dtype=np.uint16)
    return torch.from_numpy(draws).float().div_(1 << 16).to(edge_d).mul_(reach_d).add_(edge_d)
