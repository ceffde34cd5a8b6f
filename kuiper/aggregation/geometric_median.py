"""The geometric median by Weiszfeld's iteration in n-space, its auto-weighted form, and the medoid."""

import numpy as np

from kuiper.aggregation._sorting import stable_argsort
from kuiper.aggregation.arguments import require_choice
from kuiper.aggregation.gram import GramView, Weights, in_n_space, majority

STARTS = ("median", "zero")
TOLERANCE = 1e-9
"""Length of a step, relative to the median distance, at which the iteration ends."""
MOST = 1000


@in_n_space
def geometric_median(
    view: GramView,
    f: int,
    *,
    nu: float | None = 1e-6,
    absolute: bool = False,
    start: str = "median",
    iterations: int | None = None,
) -> Weights:
    """The point whose sum of distances to the rows is smallest, smoothed (Pillutla et al. 2022).

    z <- the mean of the x_i with weights 1 / max(||x_i - z||, nu), until a step moves it by less than
    1e-9 of the median distance. The preset `rfa` takes 3 iterations from zero, as ByzFL and epfml's code do
    (the authors' code: 4 from the mean). Their absolute nu = 0.1 gives the mean of small updates, so its nu is None.

    Args:
        view: rows (n, d), any float dtype. Rows that are infinitely far are left out.
        f: declared Byzantine rows, 2f < n; it only sets how many may be infinitely far.
        nu: smoothing: the least distance that a weight is divided by. None for a tenth of the median distance from
            the start, which keeps a row at the start from holding the iteration there.
        absolute: true: a given nu is a distance; false: nu is relative to the median distance.
        start: `median`, the rows' coordinate median, or `zero`.
        iterations: their number; None to iterate until convergence.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.
        SpecError: an unknown start.

    Laws: permutation, translation, scale, orthogonal, identical rows, hull; (f, kappa)-robust with
    kappa = 4 (1 + f / (n - 2f))^2 (Allouah et al. 2023). With `absolute`: not scale, not robust to kappa;
    from zero and with few iterations: not translation.
    """
    majority("geometric_median", len(view), f)
    require_choice("geometric_median: start", start, STARTS)
    given = view
    if start == "median":
        view = view.about_median()
    near = view.near  # first: the norms then come from the Gram product that this needs anyway
    squared = view.squared_from_centre() if start == "median" else view.squared_norms()
    if nu is None:
        floor = given.derive_radius(squared, 0.1)
    else:
        floor = nu if absolute else nu * _median_distance(squared[near])
    return weiszfeld(view, squared, (~view.far).astype(float), floor, iterations)


def _median_distance(squared: np.ndarray) -> float:
    """Median of the roots; NumPy's own takes as long as all Weiszfeld steps."""
    ascending = np.sqrt(np.sort(squared))
    return float(ascending[(len(squared) - 1) // 2] + ascending[len(squared) // 2]) / 2


def weiszfeld(
    view: GramView, squared_m: np.ndarray, alpha_m: np.ndarray, floor: float, iterations: int | None = None
) -> Weights:
    """Weights of the geometric median of vectors that count alpha_m each.

    Args:
        squared_m: squared distances from where it starts.
        floor: the least distance that a weight is divided by. Where it is 0, most vectors are at the start,
            which then is the median.
    """
    from kuiper.aggregation.kernels import points

    most, tolerance = (MOST, TOLERANCE) if iterations is None else (iterations, -1.0)
    return points.weiszfeld(view.gram_mm, squared_m, ~view.far, alpha_m, float(floor), most, tolerance)


@in_n_space
def medoid(view: GramView, f: int) -> Weights:
    """The row whose distances to the others have the smallest sum (Xie, Koyejo & Gupta 2018, "Generalized",
    section 3: the geometric median restricted to the rows; El Mhamdi, Guerraoui & Rouault 2018 call it GeoMed).

    Equal sums: the lowest index.

    Args:
        view: rows (n, d), any float dtype. Rows that are infinitely far count in no sum.
        f: declared Byzantine rows, 2f < n; it only sets how many may be infinitely far.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.

    Laws: permutation, translation, scale, orthogonal (all where no two sums are equal within rounding), identical
    rows, hull.
    """
    majority("medoid", len(view), f)
    near = view.near
    total = np.sqrt(view.squared_mm[np.ix_(near, near)]).sum(1)
    weights = np.zeros(len(view))
    weights[near[stable_argsort(total)[0]]] = 1
    return weights


@in_n_space
def auto_gm(view: GramView, f: int, *, lamb: float | None = None, iterations: int = 100) -> Weights:
    """Auto-weighted geometric median (Li et al. 2021).

    Minimises the sum of alpha_i ||x_i - z|| + lamb/2 ||alpha||^2 over z and weights alpha that sum to one,
    alternating between z and alpha: remote rows get the weight zero. Blades' autogm has the same objective, but
    its Weiszfeld steps drop alpha and its search for the threshold does not sort, so its values differ.

    Args:
        view: rows (n, d), any float dtype. Rows that are infinitely far are left out.
        f: declared Byzantine rows, 2f < n; it only sets how many may be infinitely far.
        lamb: regularisation, in the unit of distances; larger makes the weights more even. None is 4 n times the
            median distance from the geometric median, which drops the rows beyond about five times that distance.
            With less, attackers that agree draw the result to themselves.
        iterations: alternations at most.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far.

    Laws: permutation, translation, orthogonal, identical rows, hull; scale without lamb.
    """
    n = len(view)
    majority("auto_gm", n, f)
    given, view = view, view.about_median()
    near_m = (~view.far).astype(float)
    alpha_m, squared_m, before = near_m / near_m.sum(), view.squared_from_centre(), np.inf
    floor = 1e-6 * _median_distance(squared_m[view.near])
    for _ in range(iterations):
        weights_m = weiszfeld(view, squared_m, alpha_m, floor)
        squared_m = view.squared_from(weights_m / weights_m.sum())
        distance_m = np.sqrt(squared_m)
        if lamb is None:
            lamb = 4 * n * given.derive_radius(squared_m)
        loss = float(alpha_m[alpha_m > 0] @ distance_m[alpha_m > 0]) + lamb / 2 * float(alpha_m @ alpha_m)
        if not lamb or before - loss <= 1e-10 * loss:
            break
        before = loss
        alpha_m = _even(distance_m, lamb)
    return weights_m


def _even(distance_m: np.ndarray, lamb: float) -> np.ndarray:
    """max(eta - d_i, 0) / lamb with the eta for which they sum to one."""
    over_m = distance_m - distance_m.min()  # beside large distances a small lamb would round to nothing
    ordered = np.sort(over_m[np.isfinite(over_m)])
    etas = (np.cumsum(ordered) + lamb) / np.arange(1, len(ordered) + 1)
    used = np.flatnonzero(etas >= ordered)[-1]
    return np.maximum(etas[used] - over_m, 0) / lamb
