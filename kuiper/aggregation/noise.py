"""Aggregators that add Gaussian noise to a weighted sum of the rows."""

from collections.abc import Callable
from functools import wraps
from typing import Any

import numpy as np
import torch

from kuiper.aggregation._bounds import require
from kuiper.aggregation.clusters import mean_of_clipped
from kuiper.aggregation.gram import Applied, GramView, RuleFunction, Weights, of_view
from kuiper.errors import SpecError


def with_noise(weigh: Callable[..., tuple[Weights, float]]) -> RuleFunction:
    """Make an aggregator from a function (view, f) -> weights and the standard deviation of the noise.

    The noise is drawn from the function's `generator` argument on the CPU, so it is the same on every device. Attacks
    that search against the aggregator use the weights alone: they cannot know the noise.
    """

    @of_view
    @wraps(weigh)
    def rule(view: GramView, f: int, **parameters: Any) -> Applied:
        weights, deviation = weigh(view, f, **parameters)
        result_d = view.mean(weights)
        if deviation:
            generator = parameters.get("generator") or np.random.default_rng(0)
            noise_d = torch.from_numpy(generator.standard_normal(len(result_d), dtype=np.float32))
            result_d += noise_d.to(result_d.device, torch.promote_types(result_d.dtype, noise_d.dtype)).mul_(deviation)
        return result_d, weights.reshape(-1)

    rule.weigh = lambda view, f, **parameters: weigh(view, f, **parameters)[0]
    return rule


@with_noise
def clip_noise(
    view: GramView,
    f: int,
    *,
    c: float | None = None,
    sigma: float | None = None,
    generator: np.random.Generator | None = None,
) -> tuple[Weights, float]:
    """Average the rows after clipping them to norm c, and add noise (Sun et al. 2019). It gives no privacy guarantee.

    Args:
        view: rows (n, d), any float dtype. Non-finite rows are left out.
        f: the number of rows that may be non-finite, f < n.
        c: the largest norm; None for the median norm.
        sigma: the standard deviation of the noise in each coordinate of the mean; None for 0.001 c, as in FLAME.
        generator: of the noise; None for one that is always the same.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: f >= n.
        JobFailed: more than f rows are non-finite.
        SpecError: c is not positive, or sigma is negative.

    Laws: permutation; without noise, orthogonal and a norm of at most c.
    """
    require("clip_noise", len(view), f, factor=1, plus=1)
    if not ((c is None or c > 0) and (sigma is None or sigma >= 0)):
        raise SpecError(f"clip_noise: c = {c}, sigma = {sigma}", "give c > 0 and sigma >= 0")
    squared_m = view.read_squared_norms()
    c = view.derive_radius(squared_m) if c is None else c
    weights = mean_of_clipped(np.sqrt(squared_m), c, np.flatnonzero(np.isfinite(squared_m)))
    return weights, 0.001 * c if sigma is None else sigma
