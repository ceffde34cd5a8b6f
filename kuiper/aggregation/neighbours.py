"""Rules around a row of one's own: a node in gossip moves towards its neighbours, but not far towards any.

x_i + sum over j of W_ij c_j (x_j - x_i), with c_j in [0, 1] from the distance of x_j. In gossip x_i is the node's own
row, and W_ij are the weights of the graph; elsewhere it is the trusted row, and all rows weigh the same.

Dimension letters: b neighbourhoods of n rows each; a rule by itself has one.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
from torch import Tensor

from kuiper.aggregation import kernels
from kuiper.aggregation._bounds import require
from kuiper.aggregation.gram import GramView, Weights, in_n_space
from kuiper.aggregation.kernels.chunks import chunk_size
from kuiper.aggregation.nearest import trusted

_CLOSE = 1e-9


@in_n_space
def clipped_gossip(
    view: GramView, f: int, *, reference: int = 0, tau: float | None = None, weights: np.ndarray | None = None
) -> Weights:
    """x_i + sum over j of W_ij clip(x_j - x_i, tau): ClippedGossip, or self-centred clipping (He et al. 2022).

    Args:
        view: rows (n, d), any float dtype.
        f: Byzantine rows among them, f < n.
        reference: index of x_i.
        tau: radius; None for their adaptive one, equation 5: sqrt(sum over honest j of W_ij |x_j - x_i|^2 / b), b the
            weight of f neighbours. The honest ones are not known: the f farthest are left out instead.
        weights: (n,) W_ij; None for 1 / n each.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: f >= n.
        JobFailed: more than f rows, or x_i, are infinitely far.
        SpecError: there is no such row.

    Laws: translation, orthogonal, identical rows, hull; scale without tau; permutation where the reference follows.
    """
    return _weights(_clipped, view, "clipped_gossip", f, reference, weights, tau=tau)


@in_n_space
def cs_plus(view: GramView, f: int, *, reference: int = 0, weights: np.ndarray | None = None) -> Weights:
    """ClippedGossip with the radius that clips the farthest neighbours of weight 2b (Gaucher et al. 2025, CS+).

    b is the weight of f neighbours. A node whose neighbours weigh less than 2b stays where it is.

    Args:
        view: rows (n, d), any float dtype.
        f: Byzantine rows among them, f < n.
        reference: index of x_i.
        weights: (n,) W_ij; None for 1 / n each.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: f >= n.
        JobFailed: more than f rows, or x_i, are infinitely far.
        SpecError: there is no such row.

    Laws: translation, scale, orthogonal, identical rows, hull; permutation where the reference follows.
    """
    return _weights(_clipped_beyond, view, "cs_plus", f, reference, weights)


@in_n_space
def gts(view: GramView, f: int, *, reference: int = 0, weights: np.ndarray | None = None) -> Weights:
    """x_i + sum over all but the f farthest j of W_ij (x_j - x_i): geometric trimming (Gaucher et al. 2025, GTS).

    Args:
        view: rows (n, d), any float dtype.
        f: Byzantine rows among them, f < n.
        reference: index of x_i.
        weights: (n,) W_ij; None for 1 / n each, which is nearest-neighbour averaging with the f others' weight on x_i.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: f >= n.
        JobFailed: more than f rows, or x_i, are infinitely far.
        SpecError: there is no such row.

    Laws: translation, scale, orthogonal, identical rows, hull; permutation where the reference follows.
    """
    return _weights(_trimmed, view, "gts", f, reference, weights)


def _clipped(distances_bn: np.ndarray, shares_bn: np.ndarray, f: int, tau: float | None = None) -> np.ndarray:
    """Return c_j (b, n) of `clipped_gossip`."""
    if tau is not None:
        return _clip(distances_bn, np.full((len(distances_bn), 1), tau))
    bound_b1 = _heaviest(shares_bn, f)
    squares_bn = np.where(_farthest(distances_bn, shares_bn, bound_b1), 0.0, distances_bn) ** 2
    spread_b1 = (shares_bn[:, None] @ squares_bn[..., None])[:, 0]
    return _clip(
        distances_bn, np.sqrt(np.divide(spread_b1, bound_b1, out=np.full_like(bound_b1, np.inf), where=bound_b1 > 0))
    )


def _clipped_beyond(distances_bn: np.ndarray, shares_bn: np.ndarray, f: int) -> np.ndarray:
    """Return c_j (b, n) of `cs_plus`."""
    if not f:
        return _clip(distances_bn, np.full((len(distances_bn), 1), np.inf))
    order_bn = np.argsort(-distances_bn, axis=1, kind="stable")
    reached_bn = np.cumsum(np.take_along_axis(shares_bn, order_bn, 1), axis=1) >= 2 * _heaviest(shares_bn, f) - _CLOSE
    first_b1 = np.take_along_axis(order_bn, reached_bn.argmax(1)[:, None], 1)
    return _clip(
        distances_bn, np.where(reached_bn.any(1, keepdims=True), np.take_along_axis(distances_bn, first_b1, 1), 0.0)
    )


def _trimmed(distances_bn: np.ndarray, shares_bn: np.ndarray, f: int) -> np.ndarray:
    """Return c_j (b, n) of `gts`."""
    return 1.0 - _farthest(distances_bn, shares_bn, _heaviest(shares_bn, f))


def _weights(
    factors: Callable[..., np.ndarray],
    view: GramView,
    rule: str,
    f: int,
    reference: int,
    weights: np.ndarray | None,
    **parameters: Any,
) -> Weights:
    """Return the weights (n,) of the rows of a rule whose c_j are `factors`."""
    require(rule, len(view), f, factor=1, plus=1)
    if 2 * f >= len(view) and view.mixture_mn is not None and not view.is_known and reference < view.n:
        view = view.about(view.rows_nd[reference])  # not about the median, which may be a remote row
    trusted(view, rule, reference)
    if view.mixture_mn is None and not view.is_known:
        squares = view.about(view.rows_nd[reference]).squared_from_centre()
    else:
        squares = view.squared_mm[reference]
    shares = np.full(len(view), 1 / len(view)) if weights is None else weights
    return _mixtures(factors, squares[None], shares[None], f, np.array([reference]), **parameters)[0]


def _on_groups(factors: Callable[..., np.ndarray]) -> Callable[..., Tensor | None]:
    """Make `on_groups` (see `RuleFunction`) of a rule whose c_j are `factors`."""

    def on_groups(
        rows_bnd: Tensor, f: int, *, reference: np.ndarray, weights: np.ndarray, **parameters: Any
    ) -> Tensor | None:
        _, n, d = rows_bnd.shape
        if not rows_bnd.is_cpu or rows_bnd.dtype not in kernels.NATIVE or d > chunk_size(n):
            return None
        squares_bn = kernels.squared_norms_each(rows_bnd, reference)
        if not np.isfinite(squares_bn).all():
            return None
        return kernels.combine_each(rows_bnd, _mixtures(factors, squares_bn, weights, f, reference, **parameters))

    return on_groups


def _mixtures(
    factors: Callable[..., np.ndarray],
    squares_bn: np.ndarray,
    weights_bn: np.ndarray,
    f: int,
    own_b: np.ndarray,
    **parameters: Any,
) -> np.ndarray:
    """Return the weights (b, n) of the rows: what the neighbours do not get, x_i keeps.

    Args:
        squares_bn: squared distances of the rows from x_i.
        weights_bn: W_ij.
        own_b: the index of x_i.
    """
    shares_bn, own_b1 = weights_bn.copy(), own_b[:, None]
    np.put_along_axis(shares_bn, own_b1, 0.0, 1)
    kept_bn = shares_bn * factors(np.sqrt(squares_bn), shares_bn, f, **parameters)
    np.put_along_axis(kept_bn, own_b1, 1 - kept_bn.sum(1, keepdims=True), 1)
    return kept_bn


def _heaviest(shares_bn: np.ndarray, f: int) -> np.ndarray:
    """Return b, the most that f neighbours can weigh, (b, 1)."""
    return np.sort(shares_bn, axis=1)[:, ::-1][:, :f].sum(1, keepdims=True)


def _farthest(distances_bn: np.ndarray, shares_bn: np.ndarray, bound_b1: np.ndarray) -> np.ndarray:
    """Mask (b, n) of the farthest neighbours that together weigh no more than a bound."""
    order_bn = np.argsort(-distances_bn, axis=1, kind="stable")
    ordered_bn = np.take_along_axis(shares_bn, order_bn, 1)
    far_bn = np.zeros(distances_bn.shape, bool)
    np.put_along_axis(far_bn, order_bn, (np.cumsum(ordered_bn, axis=1) <= bound_b1 + _CLOSE) & (ordered_bn > 0), 1)
    return far_bn


def _clip(distances_bn: np.ndarray, tau_b1: np.ndarray) -> np.ndarray:
    """Return min(1, tau / distance) for each row (b, n); 0 for one that is infinitely far."""
    is_finite = np.isfinite(distances_bn)
    factors = np.divide(tau_b1, distances_bn, out=np.ones_like(distances_bn), where=is_finite & (distances_bn > tau_b1))
    return np.where(is_finite, factors, 0.0)


clipped_gossip.on_groups = _on_groups(_clipped)
cs_plus.on_groups = _on_groups(_clipped_beyond)
gts.on_groups = _on_groups(_trimmed)
