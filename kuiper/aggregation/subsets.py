"""Rules that search for the best n - f rows: MDA, MVA and SMEA, by branch and bound in n-space."""

import math
from collections.abc import Callable, Sequence
from functools import partial

import numpy as np

from kuiper.aggregation._blas import on_one_thread
from kuiper.aggregation.arguments import require_choice
from kuiper.aggregation.gram import GramView, Weights, in_n_space, majority
from kuiper.errors import JobFailed

LIMIT, NARROW_LIMIT = 200_000, 20_000_000
"""Branches that a search takes before it gives up, ten seconds or so: of MDA and MVA, and of SMEA."""
_FEW = 100_000
"""Sets that SMEA searches in less time than a better start takes."""
_AT_ONCE = 1 << 20
"""Entries of the matrices of sets that are measured in one call."""
TIED = 1e-12
"""Measures that differ by a smaller part are equal."""
ROUNDING = 1e-10
"""More than the rounding error of a Cholesky factor: a set within it is measured again exactly."""
Measure = Callable[[np.ndarray], np.ndarray]
"""Sets of k indices (s, k) -> their sizes (s,)."""


@in_n_space
def mda(view: GramView, f: int, *, search: str = "exact", limit: int = LIMIT) -> Weights:
    """Minimum-diameter average (El Mhamdi et al. 2020, "Genuinely distributed"): mean of the n - f rows whose
    largest distance is smallest. Garfield calls it brute.

    Whether n - f rows lie within a distance of each other is a vertex cover of at most f rows among the
    pairs that are farther apart; the smallest such distance is found by bisection. Equal diameters: the
    first rows, compared as sorted lists.

    Args:
        view: rows (n, d), any float dtype.
        f: rows to drop, 2f < n.
        search: `exact`, or `nearest`: the best of the n sets that are a row and its n - f - 1 nearest,
            whose diameter is at most twice the smallest.
        limit: branches that an exact search may take.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: 2f >= n.
        JobFailed: more than f rows are infinitely far, or the exact search passes its limit.

    Laws: permutation, translation, scale, orthogonal (where the best set is unique), identical rows, hull.
    """
    from kuiper.aggregation.kernels.search import diameters

    majority("mda", len(view), f)
    squared, kept = view.squared_mm, len(view) - f

    diameter = partial(diameters, squared)
    if not _exact("mda", search):
        return _of(_neighbourhood(view, kept, diameter), len(view))
    budget = _Budget("mda", len(view), f, limit)
    levels = np.unique(squared)
    low, high = 0, int(np.searchsorted(levels, diameter(_neighbourhood(view, kept, diameter)[None])[0]))
    while low < high:
        middle = (low + high) // 2
        apart = squared > levels[middle]
        if _covered(apart, apart.sum(0), f, budget):
            high = middle
        else:
            low = middle + 1
    return _first_subset(squared > levels[high], f, budget)


def _covered(apart: np.ndarray, degree: np.ndarray, f: int, budget: _Budget) -> bool:
    """Return True if dropping at most f of the vertices of degree 0 or more leaves no edge; see `search.covered`."""
    from kuiper.aggregation.kernels.search import covered

    left = np.array([budget.left])
    found = covered(apart, degree, f, left)
    budget.spend(budget.left - int(left[0]))
    return found


def _first_subset(apart: np.ndarray, f: int, budget: _Budget) -> Weights:
    """The first n - f vertices, as a sorted list, of which no two are apart."""
    from kuiper.aggregation.kernels.search import drop

    kept, left, degree = [], f, apart.sum(0)
    for vertex in range(len(apart)):
        if degree[vertex] < 0:
            continue
        if degree[vertex] == 0:
            kept.append(vertex)
            continue
        others = np.flatnonzero(apart[vertex] & (degree >= 0))
        without = degree.copy()
        for other in others:
            drop(apart, without, other)
        if len(others) <= left and _covered(apart, without.copy(), left - len(others), budget):
            kept.append(vertex)
            degree, left = without, left - len(others)
        else:
            drop(apart, degree, vertex)
            left -= 1
    return _of(kept[: len(apart) - f], len(apart))


@in_n_space
def mva(view: GramView, f: int, *, search: str = "exact", limit: int = LIMIT) -> Weights:
    """Minimum-variance average: mean of the n - f rows whose variance is smallest (Yi et al. 2024:
    1-mean clustering with outliers).

    Args, Returns, Raises, Laws: as `mda`.
    """
    majority("mva", len(view), f)
    n, kept, squared = len(view), len(view) - f, view.squared_mm

    def variances(sets: np.ndarray) -> np.ndarray:
        return _within(squared, sets).sum((-2, -1))

    def variance(chosen: Sequence[int] | np.ndarray) -> float:
        return float(variances(np.asarray(chosen, np.intp)))

    def lower_bound(chosen: list[int], others: np.ndarray, missing: int) -> float:
        """Return a lower bound on the variance of sets with `chosen` and `missing` of the others."""
        to_chosen = np.sort(squared[others[:, None], chosen].sum(1))[:missing].sum()
        to_others = np.sort(_within(squared, others), axis=1)[:, :missing].sum(1)
        return variance(chosen) + 2 * to_chosen + float(np.sort(to_others)[:missing].sum())

    best = _improved(_neighbourhood(view, kept, variances), n, variances)
    if not _exact("mva", search):
        return _of(best, n)
    smallest, budget, remote = variance(best), _Budget("mva", n, f, limit), _remote(view, kept)

    def look(index: int, chosen: list[int], dropped: int) -> None:
        nonlocal best, smallest
        budget.spend()
        missing = kept - len(chosen)
        size = 0.0
        if chosen:
            size = lower_bound(chosen, remote[index:], missing) if missing else variance(chosen)
        if not size < smallest * (1 - TIED):
            return
        if not missing:
            best, smallest = np.array(chosen), size
            return
        if dropped < f:
            look(index + 1, chosen, dropped + 1)
        look(index + 1, [*chosen, int(remote[index])], dropped)

    look(0, [], 0)
    return _of(best, n)


@in_n_space
def smea(view: GramView, f: int, *, search: str = "exact", limit: int = NARROW_LIMIT) -> Weights:
    """Smallest maximum eigenvalue average: mean of the n - f rows whose covariance has the smallest top
    eigenvalue (Allouah et al. 2023, "Privacy-robustness-utility trilemma").

    Args, Returns, Raises, Laws: as `mda`; but 2 to 20 million branches take a second.
    """
    majority("smea", len(view), f)
    n, kept, gram, far = len(view), len(view) - f, view.gram_mm, view.far

    def top(sets: np.ndarray) -> np.ndarray:
        return np.where(far[sets].any(-1), np.inf, top_eigenvalue(_within(gram, sets)))

    best = _neighbourhood(view, kept, top)
    if search != "exact" or math.comb(n, f) > _FEW:
        best = _improved(best, n, top)
    if not _exact("smea", search):
        return _of(best, n)
    from kuiper.aggregation.kernels.search import narrow

    smallest, budget = top(best), _Budget("smea", n, f, limit)
    order = _remote(view, kept)[int(far.sum()) :]
    ordered, lower = gram[np.ix_(order, order)], np.zeros((kept, kept))
    indices, seen, found = np.arange(len(order) - kept, len(order)), False, True
    while found:
        found, branches = narrow(ordered, smallest * (1 + ROUNDING), indices, seen, budget.left + 1, lower)
        budget.spend(branches)
        if found and (size := top(order[indices])) < smallest * (1 - TIED):
            best, smallest = order[indices], size
        seen = True
    return _of(best, n)


@on_one_thread
def top_eigenvalue(gram: np.ndarray) -> np.ndarray:
    """Of the scatter of k points about their mean, from their inner products: (..., k, k) -> (...)."""
    mean = gram.mean(-2, keepdims=True)
    return np.linalg.eigvalsh(gram - mean - mean.swapaxes(-1, -2) + mean.mean(-1, keepdims=True))[..., -1]


def _within(matrix_nn: np.ndarray, sets: np.ndarray) -> np.ndarray:
    """The rows and columns of each set: (..., k) -> (..., k, k)."""
    return matrix_nn[sets[..., None], sets[..., None, :]]


def _measured(sets: np.ndarray, measure: Measure) -> np.ndarray:
    """The sizes (s,) of sets (s, k), in bounded memory."""
    step = max(1, _AT_ONCE // sets.shape[1] ** 2)
    return np.concatenate([measure(sets[start : start + step]) for start in range(0, len(sets), step)])


def _remote(view: GramView, kept: int) -> np.ndarray:
    """All vectors, the most remote first: a set with one of them is then seen to be too large while it is
    small."""
    return np.argsort(-np.sort(view.squared_mm, axis=1)[:, :kept].sum(1), kind="stable")


def _neighbourhood(view: GramView, kept: int, measure: Measure) -> np.ndarray:
    """Of the n sets of a vector and its nearest, the one of smallest measure."""
    sets = np.sort(np.argsort(view.squared_mm, axis=1, kind="stable")[view.near][:, :kept])
    return sets[_measured(sets, measure).argmin()]


def _improved(chosen: np.ndarray, n: int, measure: Measure) -> np.ndarray:
    """The set after exchanges of one vector, for as long as one makes it better."""
    smallest, out = measure(chosen[None])[0], 0
    while out < len(chosen) < n:
        sets = np.repeat(chosen[None], n - len(chosen), axis=0)
        sets[:, out] = np.flatnonzero(_of(chosen, n) == 0)
        sets.sort()
        sizes, out = _measured(sets, measure), out + 1
        if len(better := np.flatnonzero(sizes < smallest * (1 - TIED))):
            chosen, smallest, out = sets[better[0]], sizes[better[0]], 0
    return chosen


def _of(chosen: Sequence[int] | np.ndarray, n: int) -> Weights:
    weights = np.zeros(n)
    weights[chosen] = 1
    return weights


def _exact(rule: str, search: str) -> bool:
    require_choice(f"{rule}: search", search, ("exact", "nearest"))
    return search == "exact"


class _Budget:
    """Branches that a search may still take."""

    def __init__(self, rule: str, n: int, f: int, limit: int) -> None:
        self.rule, self.n, self.f, self.limit = rule, n, f, limit
        self.left = limit

    def spend(self, branches: int = 1) -> None:
        """Raises JobFailed where nothing is left."""
        self.left -= branches
        if self.left < 0:
            raise JobFailed(
                f"{self.rule}: no best set among the {math.comb(self.n, self.f):,} of n - f = "
                f"{self.n - self.f} rows (n = {self.n}, f = {self.f}) after {self.limit:,} branches",
                f"write `{self.rule}: {{search: nearest}}` for a good set at once, or raise `limit`",
            )
