"""Means of the n - f rows nearest to a point: zero, the median, a row, or the result of another rule."""

from collections.abc import Callable

import numpy as np
from torch import Tensor

from kuiper.aggregation import mixing
from kuiper.aggregation._finite import non_finite_rows
from kuiper.aggregation._order import statistic
from kuiper.aggregation._sorting import stable_argsort
from kuiper.aggregation.arguments import require_choice
from kuiper.aggregation.gram import Applied, GramView, Weights, apply, in_n_space, majority, of_view, unwrapped
from kuiper.errors import JobFailed, SpecError


def nearest(squared_m: np.ndarray, kept: int) -> Weights:
    """1 for the `kept` smallest, lowest index first among equals; 0 for the others."""
    weights = np.zeros(len(squared_m))
    weights[stable_argsort(squared_m)[:kept]] = 1
    return weights


@in_n_space
def cge(view: GramView, f: int) -> Weights:
    """Comparative gradient elimination: mean of the n - f rows of smallest norm (Gupta, Liu & Vaidya 2021).

    Args:
        view: rows (n, d), any float dtype.
        f: rows to drop, 2f < n.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.

    Laws: permutation, scale, orthogonal, identical rows, hull; not translation.
    """
    majority("cge", len(view), f)
    return nearest(view.squared_norms(), len(view) - f)


@in_n_space
def aksel(view: GramView, f: int, *, keep: str = "majority") -> Weights:
    """Mean of the c rows nearest the coordinate median (Boussetta et al. 2021, AKSEL; Garfield's code takes
    the lower median of an even n).

    Args:
        view: rows (n, d), any float dtype.
        f: declared Byzantine rows, n >= 2f + 1.
        keep: `majority` for c = floor((n + 1) / 2), or `n-f`.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.
        SpecError: `keep` is neither.

    Laws: permutation, translation, scale, identical rows, hull.
    """
    n = len(view)
    majority("aksel", n, f)
    require_choice("aksel: keep", keep, ("majority", "n-f"))
    if view.mixture_mn is not None:  # the median of mixtures is none of the rows'
        view = GramView(view.vectors(), f, "aksel")
    about = view.about(statistic("aksel", "median", view.rows_nd, f))
    return nearest(about.squared_from_centre(), (n + 1) // 2 if keep == "majority" else n - f)


@in_n_space
def monna(view: GramView, f: int, *, reference: int = 0, keep: str = "n-f") -> Weights:
    """Mean of the n - f rows nearest a trusted one, itself included (Farhadkhani et al. 2023, MoNNA, whose rule
    they call nearest-neighbour averaging).

    Args:
        view: rows (n, d), any float dtype.
        f: rows to drop, 2f < n.
        reference: index of the trusted row.
        keep: `n-f` rows, or `n-2f`: what a node keeps of the n - f that it waits for, where n counts those too.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows, or the trusted one, are infinitely far.
        SpecError: there is no such row, or `keep` is neither.

    Laws: translation, scale, orthogonal, identical rows, hull; permutation where the reference follows.
    """
    majority("monna", len(view), f)
    trusted(view, "monna", reference)
    require_choice("monna: keep", keep, ("n-f", "n-2f"))
    kept = len(view) - (f if keep == "n-f" else 2 * f)
    if view.mixture_mn is None and not view.is_known:
        return nearest(view.about(view.rows_nd[reference]).squared_from_centre(), kept)
    return nearest(view.squared_mm[reference], kept)


def trusted(view: GramView, rule: str, reference: int) -> None:
    """Raise unless there is such a row, and it is finite."""
    if not 0 <= reference < len(view):
        raise SpecError(
            f"{rule}: reference = {reference} is not one of the rows 0..{len(view) - 1}",
            "give the index of the trusted row",
        )
    lost = non_finite_rows(view.rows_nd[reference][None]) if view.mixture_mn is None else view.far[reference]
    if lost:
        raise JobFailed(
            f"{rule}: the trusted row, {reference}, is not finite or overflows",
            "an honest node diverged: lower the learning rate",
        )


@of_view
def ctma(view: GramView, f: int, *, base: Callable[..., Tensor], nnm: bool = False, ties: str = "exact") -> Applied:
    """Centred trimmed meta-aggregator: mean of the n - f rows nearest base(rows) (Dahan & Levy 2024).

    Args:
        view: rows (n, d), any float dtype.
        f: rows to drop, 2f < n, and what the base needs.
        base: any rule (rows, f) -> (d,).
        nnm: the centre is base(nnm(rows)), and the original rows are trimmed, as in the authors' `nnm+ctma`. The
            pre-aggregator nnm would have the mixed rows trimmed.
        ties: `exact` keeps n - f rows. `all` follows the authors' code: it keeps every row that is as near as the last
            of these, and adds their differences from the centre, divided by n - f, to the centre. With ties, that
            result can lie outside the hull of the rows.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n, or too few rows for the base.
        JobFailed: more than f rows are infinitely far.
        SpecError: `ties` is neither.

    Laws: permutation, translation, scale, orthogonal as far as the base obeys them; identical rows, hull;
    (f, kappa)-robust with 60 (f / n) (1 + kappa of the base) (Dahan & Levy 2024).
    """
    # Where the base has weights in n-space, its result itself is never made.
    majority("ctma", len(view), f)
    require_choice("ctma: ties", ties, ("exact", "all"))
    function, parameters = unwrapped(base)
    if hasattr(function, "weigh"):
        view = view.about_median()  # some bases start there: then one Gram product is enough
    mixture = mixing.nnm.weigh(view, f) if nnm else None
    seen = view if mixture is None else view.mixed(mixture, f)
    if ties == "all":
        return _with_ties(view.vectors(), f, apply(base, seen, f)[0])
    weights = function.weigh(seen, f, **parameters) if hasattr(function, "weigh") else None
    if weights is not None and weights.ndim == 1:
        weights = weights / weights.sum()
        squared = view.squared_from(weights if mixture is None else weights @ mixture)
    else:
        squared = view.about(apply(base, seen, f)[0]).squared_from_centre()
    weights = nearest(squared, len(view) - f)
    return view.mean(weights), weights


def _with_ties(rows_nd: Tensor, f: int, centre_d: Tensor) -> Applied:
    """CTMA with `ties: all`. Distances come from the rows: a Gram matrix can round those of equal rows apart."""
    view, wanted = GramView(rows_nd, f, "ctma"), len(rows_nd) - f
    squared = view.about(centre_d).squared_from_centre()
    weights = (squared <= np.sort(squared)[wanted - 1]).astype(float)
    return centre_d.lerp(view.mean(weights), float(weights.sum()) / wanted), weights
