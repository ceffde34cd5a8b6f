"""Krum, Multi-Krum and Bulyan: keep the rows whose nearest neighbours are nearest."""

from functools import lru_cache
from typing import NamedTuple

import numpy as np
import torch

from kuiper.aggregation._bounds import require
from kuiper.aggregation._finite import refuse_beyond
from kuiper.aggregation._order import statistic
from kuiper.aggregation._sorting import BITS
from kuiper.aggregation.arguments import require_choice
from kuiper.aggregation.gram import Applied, GramView, Weights, in_n_space, of_view
from kuiper.aggregation.nearest import nearest
from kuiper.errors import SpecError


class Variant(NamedTuple):
    """One published definition of Multi-Krum.

    Attributes:
        power: of the distances that a score sums.
        uncounted: n - f less the neighbours that a score counts.
        unkept: n - f less the rows that are kept by default.
    """

    power: int
    uncounted: int
    unkept: int


VARIANTS = {
    "paper": Variant(power=2, uncounted=2, unkept=2),
    "byzfl": Variant(power=2, uncounted=1, unkept=0),
    "garfield": Variant(power=1, uncounted=1, unkept=2),
    "epfml": Variant(power=4, uncounted=2, unkept=2),
}


def scores(squared_mm: np.ndarray, neighbours: int, power: int = 2) -> np.ndarray:
    """Each vector's sum of its smallest distances to the others, to a power, (m,)."""
    to_others_mm = squared_mm.copy()
    np.fill_diagonal(to_others_mm, np.inf)
    to_others_mm.sort(axis=1)
    nearest_mm = to_others_mm[:, :neighbours]
    return (nearest_mm if power == 2 else nearest_mm ** (power / 2)).sum(axis=1)


@in_n_space
def multi_krum(view: GramView, f: int, *, m: int | None = None, variant: str = "paper") -> Weights:
    """Mean of the m rows of lowest score (Blanchard et al. 2017).

    The score of a row is the sum of its n - f - 2 smallest squared distances to the others. Equal
    scores: the lowest index first. m = 1 is Krum.

    Args:
        view: rows (n, d), any float dtype. Non-finite rows, and rows whose squared distances overflow
            float64, are infinitely far.
        f: declared Byzantine rows, n >= 2f + 3.
        m: rows to keep, 1..n-f; None is n - f - 2, as in AggregaThor, also when f = 0 (`byzfl`: n - f).
        variant: what others compute: `byzfl` (ByzFL) takes n - f - 1 neighbours; `garfield` (Garfield's
            Python; its compiled code is the paper's) those and distances that are not squared; `epfml`
            (theirs and Blades') n - f - 2 and fourth powers.

    Returns:
        (d,), the input's dtype and device: the mean of the kept rows, added in float64 in node order.

    Raises:
        TooManyByzantine: n < 2f + 3.
        JobFailed: more than f rows are infinitely far.
        SpecError: m is out of bounds, or the variant unknown.

    Laws: permutation, translation, scale, orthogonal (all where no two scores are equal within
    rounding), identical rows, hull; for m = 1 (f, kappa)-robust with kappa = 6 (1 + f / (n - 2f))
    (Allouah et al. 2023).
    """
    n = len(view)
    require("multi_krum", n, f, factor=2, plus=3)
    require_choice("multi_krum: variant", variant, VARIANTS)
    power, uncounted, unkept = VARIANTS[variant]
    kept = n - f - unkept if m is None else m
    if not 1 <= kept <= n - f:
        raise SpecError(
            f"multi_krum: m = {m} is not in 1..n-f = 1..{n - f} (n = {n}, f = {f})",
            "leave m out, or set 1 for Krum",
        )
    score_n = scores(view.squared_mm, n - f - uncounted, power)
    refuse_beyond("multi_krum", int(np.isinf(score_n).sum()), n, f)
    return nearest(score_n, kept)


@lru_cache(maxsize=64)
def _turns(n: int, f: int, m: int | None, variant: str) -> tuple[int, np.ndarray, np.ndarray]:
    """Return the parameters of `krum_in_turn` that depend on Bulyan's sizes alone."""
    require("bulyan", n, f, factor=4, plus=3)
    require_choice("bulyan: variant", variant, ("paper", "garfield"))
    most = n - f - 2
    averaged = most if m is None else m
    if not 1 <= averaged <= most:
        raise SpecError(
            f"bulyan: m = {m} is not in 1..n-f-2 = 1..{most} (n = {n}, f = {f})", "leave m out for 1, as in the paper"
        )
    subtracts = variant == "garfield"
    turns = np.arange(n - 2 * f - 2 * subtracts)
    counted = np.full_like(turns, n) if subtracts else np.maximum(n - turns - f - 2, 1)
    return most if subtracts else n - 1, counted, np.clip(most - turns, 1, averaged)


@of_view
def bulyan(view: GramView, f: int, *, m: int | None = 1, variant: str = "paper") -> Applied:
    """Select rows by Krum, then average near their median (El Mhamdi, Guerraoui & Rouault 2018).

    theta = n - 2f times, the row of lowest Krum score among the remaining rows is selected, and scores are
    computed again over max(1, remaining - f - 2) neighbours. Then per coordinate the mean of the theta - 2f
    values of these nearest their median.

    Args:
        view: rows (n, d), any float dtype.
        f: declared Byzantine rows, n >= 4f + 3.
        m: each pick is the mean of the m rows of lowest score, less as fewer remain (AggregaThor's); the
            paper's is 1; None for n - f - 2.
        variant: `paper`, or with `m` None what the compiled code of Garfield and AggregaThor computes:
            `garfield` has theta = n - 2f - 2, subtracts from a score the distances to selected rows without
            looking for other neighbours, and the upper of two middle values for the median.

    Returns:
        (d,), the input's dtype and device.

    Raises:
        TooManyByzantine: n < 4f + 3.
        JobFailed: more than f rows are infinitely far.
        SpecError: m is out of bounds, or the variant unknown.

    Laws: permutation, translation, scale (where no two scores are equal: with a single neighbour, as at the
    end for f of 1 or 2, those of two rows that are each other's nearest are), identical rows, hull.
    """
    from kuiper.aggregation.kernels.points import krum_in_turn

    turns = _turns(len(view), f, m, variant)
    picked = krum_in_turn(view.squared_mm, *turns, BITS)  # the selected vectors, as weights (theta, n)
    low = len(picked) // 2 if variant == "garfield" else None
    selection = view.mixed(picked, f)
    if (rows := selection.rows_picked) is not None:
        result_d = statistic("bulyan", "meamed", view.rows_nd, 2 * f, low=low, high=low, chosen=rows)
        return result_d, picked.sum(0)
    blocks = [statistic("bulyan", "meamed", block, 2 * f, low=low, high=low) for block in selection.blocks()]
    return torch.cat(blocks), picked.sum(0)
