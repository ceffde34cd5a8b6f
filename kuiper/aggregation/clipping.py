"""Rules and pre-aggregators that scale rows down: centred clipping, clip, ARC."""

import math

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.gram import Applied, GramView, Weights, majority, mixes, of_view
from kuiper.errors import SpecError


@of_view
def centered_clipping(
    view: GramView, f: int, *, tau: float | None = None, iterations: int = 3, state: dict[str, Tensor] | None = None
) -> Applied:
    """v <- v + mean((x_i - v) min(1, tau / ||x_i - v||)) (Karimireddy, He & Jaggi 2021).

    Args:
        view: rows (n, d), any float dtype. Rows that are infinitely far are left out.
        f: declared Byzantine rows, 2f < n; it only sets how many may be infinitely far.
        tau: how far one row can pull, times 1/n. None for the rows' median distance from v before the first iteration.
        iterations: of the line above.
        state: holds `v` (d,), zero at first, which is replaced; None starts from zero and keeps nothing.

    Returns:
        (d,), the input's dtype and device: v.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.
        SpecError: tau or iterations below what means something, or rows of another width than v.

    Laws: permutation, orthogonal from v = 0, scale without tau; no row moves the result by more than
    iterations tau / n.
    """
    state = {} if state is None else state
    majority("centered_clipping", len(view), f)
    if not (tau is None or tau > 0) or iterations < 1:
        raise SpecError(f"centered_clipping: tau = {tau}, iterations = {iterations}", "give tau > 0, iterations >= 1")
    v_d = state["v"].to(view.rows_nd) if "v" in state else torch.zeros_like(view.rows_nd[0])
    if v_d.shape != view.rows_nd[0].shape:
        raise SpecError(
            f"centered_clipping: v, kept from earlier calls, has {len(v_d)} entries, and rows "
            f"have {view.rows_nd.shape[1]}",
            "make another rule for rows of another width",
        )
    given, view = view, view.about(v_d)
    weights_m = np.zeros(len(view))
    for _ in range(iterations):  # once from v is one read, without a Gram product
        squared_m = view.squared_from(weights_m) if iterations > 1 else view.squared_from_centre()
        tau = given.derive_radius(squared_m) if tau is None else tau
        pull_m = _scale(squared_m, tau) / len(view)
        pull_m[np.isinf(squared_m)] = 0
        weights_m = weights_m * (1 - pull_m.sum()) + pull_m
    state["v"] = view.mean(weights_m[None]) + (1 - weights_m.sum()) * v_d
    return state["v"].clone(), weights_m


@mixes
def clip(view: GramView, f: int, *, c: float | None = None) -> Weights:
    """Scale rows whose norm is above c down to it.

    Args:
        view: rows (n, d), any float dtype. Rows that are infinitely far stay so.
        c: the largest norm; None for the median norm.

    Returns:
        (n, d), the input's dtype and device.
    """
    if c is not None and not c > 0:
        raise SpecError(f"clip: c = {c} is not above 0", "give the largest norm that may pass")
    squared_m = view.squared_norms()
    return np.diag(_scale(squared_m, view.derive_radius(squared_m) if c is None else c))


@mixes
def arc(view: GramView, f: int) -> Weights:
    """Adaptive robust clipping (Allouah et al. 2024): the k = floor(2 f (n - f) / n) rows of largest norm
    are scaled down to the largest norm of the others.

    Args:
        view: rows (n, d), any float dtype. Rows that are infinitely far stay so.
        f: 2f < n.

    Returns:
        (n, d), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.
    """
    n = len(view)
    majority("arc", n, f)
    squared_m = view.squared_norms()
    clipped = math.floor(2 * f * (n - f) / n)
    return np.diag(_scale(squared_m, math.sqrt(np.sort(squared_m)[n - clipped - 1])))


def _scale(squared_m: np.ndarray, most: float) -> np.ndarray:
    """Return the factors that bring norms above `most` down to it; 1 for infinite norms."""
    norms_m = np.sqrt(squared_m)
    scale_m = np.ones(len(norms_m))
    large = (norms_m > most) & np.isfinite(norms_m)
    scale_m[large] = most / norms_m[large]
    return scale_m
