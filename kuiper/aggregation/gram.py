"""Rows as points in n-space: inner products and distances of rows from one Gram product.

Krum, the geometric median, clipping, NNM, CTMA and similar rules only need distances between weighted sums
of the rows. From the n x n inner products such a rule computes weights; the only operations on all d
parameters are one Gram product and one weighted sum.

Dimension letters: n rows, d parameters, m vectors (what a rule sees: the rows, or mixtures of them),
p = n + 1 points (the rows, then the origin).
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial, wraps
from typing import Any, Protocol, cast

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation import batched, kernels
from kuiper.aggregation._blas import on_one_thread
from kuiper.aggregation._bounds import require
from kuiper.aggregation._finite import non_finite_rows, refuse_beyond
from kuiper.aggregation._order import statistic
from kuiper.aggregation.arguments import as_count, as_rows, as_weights

Weights = np.ndarray
"""float64: (m,) of a rule whose result is the weighted mean, (1, m) of one whose result is the weighted sum;
(k, m) of a pre-aggregator."""


class GramView:
    """A view of n rows as m vectors (the rows, or mixtures of them), with their inner products and distances.

    Everything is computed when it is first needed, and then kept.

    Args:
        rows_nd: any float dtype and device; never changed.
        f: declared Byzantine vectors.
        rule: name of the rule, for messages.
        mixture_mn: each vector as weights of the rows; None: the vectors are the rows.
        centre_d: the point that inner products are taken about; None: the coordinate median of some rows,
            so that neither a common offset nor a few distant rows leave distances without digits.
        median_of: how many rows, the first; None: 2f + 3, of which most are honest.

    Attributes:
        n: rows.
        is_known: the products are given, about the mean of some rows (`kuiper.attacks.line`), and the rows are only a
            sample of their columns.
        radius: the length that a rule has derived from these vectors, for the record; see `derive_radius`.
    """

    is_known = False
    radius: float | None = None

    def __init__(
        self,
        rows_nd: Tensor,
        f: int,
        rule: str,
        mixture_mn: np.ndarray | None = None,
        centre_d: Tensor | None = None,
        median_of: int | None = None,
    ) -> None:
        self.rows_nd = rows_nd
        self.n = len(rows_nd)
        self.f = f
        self.rule = rule
        self.mixture_mn = mixture_mn
        self.centre_d = centre_d
        self.median_of = min(2 * f + 3 if median_of is None else median_of, len(rows_nd))

    def __len__(self) -> int:
        return self.n if self.mixture_mn is None else len(self.mixture_mn)

    @cached_property
    def _products(self) -> tuple[np.ndarray, np.ndarray]:
        """Inner products of the points about the centre, (p, p), and which rows are infinitely far, (n,)."""
        # Mixtures may be equal by definition, as the norms of clipped rows are: float32 would tell them apart.
        # Means of rows have no such ties, so a GPU, where float64 is slow, does without it for them.
        mixture = self.mixture_mn
        exact = mixture is not None and (self.rows_nd.is_cpu or np.abs(mixture.sum(1) - 1).max() > 1e-12)
        gram_pp = gram(self.rows_nd, self.centre_d, self.median_of, exact=exact)
        bad_n = ~np.isfinite(gram_pp.diagonal()[:-1])
        if bad_n.any():
            bad_n = np.isin(np.arange(self.n), non_finite_rows(self.rows_nd))
            centre_d = self.centre_d
            if centre_d is None:
                centre_d = statistic(self.rule, "median", self.rows_nd, self.f)
            gram_pp = gram(self.rows_nd, centre_d, far=np.flatnonzero(bad_n).tolist())
            bad_n |= ~np.isfinite(gram_pp.diagonal()[:-1])  # too large to be squared
            gram_pp[:-1][bad_n] = 0
            gram_pp[:, :-1][:, bad_n] = 0
        return gram_pp, bad_n

    @cached_property
    def far(self) -> np.ndarray:
        """Mask (m,) of the vectors that are infinitely far: not finite, or too large to be squared.

        Raises:
            JobFailed: more than f are.
        """
        far = self._products[1]
        if not far.any():
            return np.zeros(len(self), bool)
        if self.mixture_mn is not None:
            far = ((self.mixture_mn != 0) & far).any(1)
        refuse_beyond(self.rule, int(far.sum()), len(self), self.f)
        return far

    @cached_property
    def near(self) -> np.ndarray:
        """Indices of the vectors that are not infinitely far."""
        return np.flatnonzero(~self.far)

    @cached_property
    def _points_mp(self) -> np.ndarray:
        """The vectors as affine combinations of the points; those that are infinitely far are zero."""
        mixture = np.eye(len(self)) if self.mixture_mn is None else self.mixture_mn
        points = np.concatenate([mixture, 1 - mixture.sum(1, keepdims=True)], axis=1)
        points[self.far] = 0
        return points

    @cached_property
    def gram_mm(self) -> np.ndarray:
        """Inner products of the vectors about the centre; zero for those that are infinitely far."""
        gram_pp = self._products[0]
        if self.mixture_mn is None:
            near = ~self.far
            return gram_pp[:-1, :-1].copy() if near.all() else gram_pp[:-1, :-1] * (near & near[:, None])
        return _between(self._points_mp, gram_pp)

    @cached_property
    def squared_mm(self) -> np.ndarray:
        """||x_i - x_j||^2, inf to those that are infinitely far, 0 on the diagonal."""
        from kuiper.aggregation.kernels.points import squared_distances

        return squared_distances(self.gram_mm, self.far)

    @cached_property
    def about_origin_mm(self) -> np.ndarray:
        """x_i . x_j, zero for vectors that are infinitely far."""
        if self.mixture_mn is None:
            gram_pp = self._products[0]
            to_origin_n = gram_pp[-1, :-1]
            about = gram_pp[:-1, :-1] - to_origin_n - to_origin_n[:, None] + gram_pp[-1, -1]
            return about * ~self.far * ~self.far[:, None]
        points = self._points_mp.copy()
        points[:, -1] -= 1
        points[self.far] = 0
        return _between(points, self._products[0])

    def squared_norms(self) -> np.ndarray:
        """||x_i||^2, (m,), inf for those that are infinitely far: one read where nothing else is known."""
        if self._untouched:
            return self._read()
        return np.where(self.far, np.inf, np.maximum(self.about_origin_mm.diagonal(), 0))

    def read_squared_norms(self) -> np.ndarray:
        """Return `squared_norms` without a Gram product, whose centre is only reliable with an honest majority."""
        if self.is_known:
            return self.squared_norms()
        return self._finite_or_inf(sum(map(squared_norms, self.blocks()), np.zeros(len(self))))

    def squared_from_centre(self) -> np.ndarray:
        """Squared distances of the vectors from the centre, (m,): one read where no more is asked."""
        if self._untouched and self.centre_d is not None:
            return self._read(self.centre_d)
        return np.where(self.far, np.inf, np.maximum(self.gram_mm.diagonal(), 0))

    @property
    def _untouched(self) -> bool:
        return self.mixture_mn is None and not self.is_known and "_products" not in self.__dict__

    def _read(self, centre_d: Tensor | None = None) -> np.ndarray:
        return self._finite_or_inf(squared_norms(self.rows_nd, centre_d))

    def _finite_or_inf(self, squares: np.ndarray) -> np.ndarray:
        refuse_beyond(self.rule, int((~np.isfinite(squares)).sum()), len(self), self.f)
        return np.where(np.isfinite(squares), squares, np.inf)

    def squared_from(self, weights_m: np.ndarray) -> np.ndarray:
        """Squared distances of the vectors from a mean of them, (m,)."""
        along_m = self.gram_mm @ weights_m
        squared = self.gram_mm.diagonal() - 2 * along_m + weights_m @ along_m
        return np.where(self.far, np.inf, np.maximum(squared, 0))

    def derive_radius(self, squared_m: np.ndarray, factor: float = 1.0) -> float:
        """Set and return `radius`: a multiple of the median of the finite lengths whose squares are given."""
        finite = squared_m[np.isfinite(squared_m)]
        self.radius = factor * float(np.median(np.sqrt(finite))) if len(finite) else 0.0
        return self.radius

    def products_with(self, vector_d: Tensor) -> np.ndarray:
        """Return the inner products (m,) of the vectors with another one, in one read. Non-finite rows count as 0."""
        products_n = (kernels if self.rows_nd.is_cpu else batched).dots(self.rows_nd, vector_d)
        products_n[~np.isfinite(products_n)] = 0
        return products_n if self.mixture_mn is None else _times(self.mixture_mn, products_n)

    def about(self, centre_d: Tensor) -> GramView:
        """Return a view of the same vectors with inner products about another point."""
        return GramView(self.rows_nd, self.f, self.rule, self.mixture_mn, centre_d)

    def about_median(self) -> GramView:
        """Return a view about the coordinate median of all rows; this one where products are known already."""
        if self.is_known or "_products" in self.__dict__ or self.median_of == len(self.rows_nd):
            return self
        return GramView(self.rows_nd, self.f, self.rule, self.mixture_mn, None, len(self.rows_nd))

    def mixed(self, weights_km: np.ndarray, f: int) -> GramView:
        """Return a view of k mixtures of these vectors."""
        view = GramView(self.rows_nd, f, self.rule, self.of(weights_km), self.centre_d, self.median_of)
        if "_products" in self.__dict__:
            view.__dict__["_products"] = self._products
        return view

    def of(self, weights_km: np.ndarray) -> np.ndarray:
        """Weights of the vectors as weights of the rows."""
        return weights_km if self.mixture_mn is None else _times(weights_km, self.mixture_mn)

    def mean(self, weights: Weights) -> Tensor:
        """Return the mean (or sum, see `Weights`) of the vectors, (d,) in the rows' dtype; weight 0: not read."""
        if weights.ndim == 2:
            return combine(self.rows_nd, self.of(weights))[0]
        return combine(self.rows_nd, self.of(weights[None]), [weights.sum()])[0]

    def blocks(self) -> Iterator[Tensor]:
        """The vectors, a few columns at a time; all at once where they are the rows."""
        if self.mixture_mn is None:
            return iter([self.rows_nd])
        d = self.rows_nd.shape[1]
        width = max(1 << 15, min(1 << 17, d // 8) if self.rows_nd.is_cpu else batched.VALUES // self.n)
        return (self.vectors(slice(start, start + width)) for start in range(0, max(d, 1), width))

    def vectors(self, columns: slice = slice(None)) -> Tensor:
        """Columns of the vectors themselves, (m, w)."""
        rows_nw = self.rows_nd[:, columns]
        if self.mixture_mn is None:
            return rows_nw
        return combine(rows_nw, self.mixture_mn) if self.rows_picked is None else rows_nw[self.rows_picked]

    @property
    def rows_picked(self) -> list[int] | None:
        """Index of the row that each vector is; None where a vector is a mixture."""
        if self.mixture_mn is None:
            return list(range(len(self)))
        vectors, picked = (indices.tolist() for indices in (self.mixture_mn == 1).nonzero())
        is_one_row = vectors == list(range(len(self))) and np.count_nonzero(self.mixture_mn) == len(picked)
        return picked if is_one_row else None


Applied = tuple[Tensor, np.ndarray | None]
"""A rule's result (d,), and its weights of the vectors where it has them."""


class RuleFunction(Protocol):
    """A rule (rows (n, d), f) -> (d,), or a pre-aggregator (rows (n, d), f) -> (m, d).

    Attributes:
        weigh: (view, f) -> weights, of rules that compute weights in n-space; missing elsewhere.
        on_view: (view, f) -> Applied: the rule on mixtures of rows, which need not be made; missing where they must.
        on_groups: (rows (b, n, d), f) -> (b, d): the rule on many small groups of rows, each with the bits that it has
            alone; None where they have to be taken one by one. Missing where that is always so.
    """

    weigh: Callable[..., Weights]
    on_view: Callable[..., Applied]
    on_groups: Callable[..., Tensor | None]

    def __call__(self, rows_nd: Tensor, f: int, **parameters: Any) -> Tensor: ...


def of_view(on_view: Callable[..., Applied]) -> RuleFunction:
    """Make a rule (rows (n, d), f) -> (d,) from a function (view, f) -> Applied."""

    @wraps(on_view)
    def rule(rows_nd: Tensor, f: int, **parameters: Any) -> Tensor:
        view = GramView(*_checked(on_view, rows_nd, f), on_view.__name__)
        return on_view(view, view.f, **parameters)[0]

    made = cast(RuleFunction, rule)
    made.on_view = on_view
    return made


def in_n_space(weigh: Callable[..., Weights]) -> RuleFunction:
    """Make a rule (rows (n, d), f) -> (d,) from a function (view, f) -> weights (m,)."""

    @of_view
    @wraps(weigh)
    def rule(view: GramView, f: int, **parameters: Any) -> Applied:
        weights = weigh(view, f, **parameters)
        return view.mean(weights), weights.reshape(-1)

    rule.weigh = weigh
    return rule


def by_coordinate(rule: Callable[..., Tensor]) -> RuleFunction:
    """Make a rule from one that works on every coordinate by itself: mixtures are made a few columns at a time."""

    def on_view(view: GramView, f: int, **parameters: Any) -> Applied:
        if view.mixture_mn is None or "generator" in parameters:
            return rule(view.vectors(), f, **parameters), None
        return torch.cat([rule(block, f, **parameters) for block in view.blocks()]), None

    def on_groups(rows_bnd: Tensor, f: int, **parameters: Any) -> Tensor | None:
        if {"generator", "state"} & parameters.keys() or not rows_bnd.sum().isfinite():
            return None
        side_by_side = rows_bnd.transpose(0, 1).flatten(1)
        return rule(side_by_side, f, **parameters).view(len(rows_bnd), -1)

    @wraps(rule)
    def checked(rows_nd: Tensor, f: int, **parameters: Any) -> Tensor:
        return rule(*_checked(rule, rows_nd, f), **parameters)

    made = cast(RuleFunction, checked)
    made.on_view, made.on_groups = on_view, on_groups
    return made


def _checked(rule: Callable[..., Any], rows_nd: Any, f: Any) -> tuple[Tensor, int]:
    return as_rows(rows_nd, rule.__name__), as_count(f, "f")


def mixes(weigh: Callable[..., Weights]) -> RuleFunction:
    """Make a pre-aggregator (rows (n, d), f) -> (m, d) from a function (view, f) -> weights (m, n)."""

    @wraps(weigh)
    def pre_aggregator(rows_nd: Tensor, f: int, **parameters: Any) -> Tensor:
        view = GramView(*_checked(weigh, rows_nd, f), weigh.__name__)
        return combine(view.rows_nd, weigh(view, view.f, **parameters))

    made = cast(RuleFunction, pre_aggregator)
    made.weigh = weigh
    return made


def unwrapped(rule: Callable[..., Any]) -> tuple[Callable[..., Any], dict[str, Any]]:
    """Return a function, and the parameters that a partial of it fills in."""
    return (rule.func, rule.keywords) if isinstance(rule, partial) else (rule, {})


def apply(rule: Callable[..., Tensor], view: GramView, f: int) -> Applied:
    """Apply a rule, with its parameters filled in, to a view; vectors are made only where the rule needs them."""
    function, parameters = unwrapped(rule)
    if hasattr(function, "on_view"):
        return function.on_view(view, f, **parameters)
    result = rule(view.vectors(), f)
    if isinstance(result, tuple) and len(result) == 2:
        return result[0], as_weights(result[1], len(view))
    return result, None


def majority(rule: str, n: int, f: int) -> None:
    """Raise unless 2f < n, what every robust rule needs."""
    require(rule, n, f, factor=2, plus=1)


def combine(rows_nd: Tensor, weights_mn: np.ndarray, divisors: Sequence[float] | None = None) -> Tensor:
    """Return weights @ rows / divisors, (m, d) in the rows' dtype, added in float64.

    A row has no effect where its weight is 0, even if it is not finite.
    """
    divisors_m = np.ones(len(weights_mn)) if divisors is None else np.asarray(divisors, float)
    return (kernels if rows_nd.is_cpu else batched).combine(rows_nd, weights_mn, divisors_m)


@on_one_thread
def _times(weights_km: np.ndarray, mixture_mn: np.ndarray) -> np.ndarray:
    return weights_km @ mixture_mn


@on_one_thread
def _between(points_mp: np.ndarray, gram_pp: np.ndarray) -> np.ndarray:
    """Inner products of combinations of the points."""
    return points_mp @ gram_pp @ points_mp.T


def gram(
    rows_nd: Tensor, centre_d: Tensor | None, median_of: int = 1, far: Sequence[int] = (), exact: bool = False
) -> np.ndarray:
    """Return the inner products of the points about a centre, (p, p) float64; see `kernels.gram`."""
    if rows_nd.is_cpu:
        return kernels.gram(rows_nd, centre_d, median_of, far, exact)
    if centre_d is None:
        centre_d = statistic("gram", "median", rows_nd[:median_of], median_of)
    return batched.gram(rows_nd, centre_d, far, exact)


def squared_norms(rows_nd: Tensor, centre_d: Tensor | None = None) -> np.ndarray:
    """Return the squared distances of the rows from a centre, or from the origin, (n,) float64."""
    return (kernels if rows_nd.is_cpu else batched).squared_norms(rows_nd, centre_d)
