"""The Gram matrix of rows on a CPU: in float32 where that keeps every distance, else in float64.

A product in float32 passes through at most 67 roundings: two differences from the centre, a multiplication unless it is
fused, and 32 + 32 additions (see `products`). With a = x - c and b = y - c it is so within 4e-6 |a| |b| of a . b, and
|x - y|^2 within 8e-6 (|a|^2 + |b|^2) of its value, whatever d is. Roundings that do not conspire leave some 1e-8.

Dimension letters: n rows, d parameters, p = n + 1 points.
"""

from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.kernels.chunks import parts
from kuiper.aggregation.kernels.statistics import in_registers, statistic_of

WIDE = 1 << 15
"""Columns from which on float32 is tried."""
CLOSE = 2.0**-10
"""Two points with |x - y|^2 below this part of |a|^2 + |b|^2 need float64, unless they are equal."""
UNDERFLOW = 2.0**-100
"""A mean squared difference of coordinates below it needs float64, too."""


def gram(
    rows_nd: Tensor, centre_d: Tensor | None, median_of: int = 1, far: Sequence[int] = (), exact: bool = False
) -> np.ndarray:
    """Inner products of the rows and the origin (in this order) less a centre, (p, p) float64.

    Entries of a row that is not finite, and of one that overflows float64, are not finite.

    Args:
        centre_d: in the rows' dtype; None for the coordinate median of the first rows, all of them finite.
        median_of: how many.
        far: rows to leave at zero.
        exact: multiply in float64, however wide the rows are.
    """
    if tries_float32(rows_nd, far, exact):
        gram_pp = _multiplied(rows_nd, centre_d, median_of, far, np.float32)
        if keeps_distances(gram_pp, rows_nd):
            return gram_pp
    return _multiplied(rows_nd, centre_d, median_of, far, np.float64)


def tries_float32(rows_nd: Tensor, far: Sequence[int], exact: bool) -> bool:
    """Return True if a product in float32 is worth trying."""
    return rows_nd.shape[1] >= WIDE and rows_nd.dtype != torch.float64 and not (exact or far)


def keeps_distances(gram_pp: np.ndarray, rows_nd: Tensor) -> bool:
    """Return True if nothing has overflowed, and points that are too close for float32 are equal rows."""
    if not np.isfinite(gram_pp).all():
        return False
    sizes_pp = gram_pp.diagonal() + gram_pp.diagonal()[:, None]
    close_pp = sizes_pp - 2 * gram_pp <= CLOSE * sizes_pp + UNDERFLOW * rows_nd.shape[1]
    first_p = close_pp.argmax(1)
    if first_p[-1] < len(rows_nd) or (close_pp != (first_p == first_p[:, None])).any():
        return False
    bits_nd = rows_nd.detach().view(torch.int32 if rows_nd.dtype == torch.float32 else torch.int16)
    equal = np.array_equal if rows_nd.is_cpu else torch.equal
    return all(equal(bits_nd[i], bits_nd[first]) for i, first in enumerate(first_p.tolist()) if i != first)


def _multiplied(
    rows_nd: Tensor, centre_d: Tensor | None, median_of: int, far: Sequence[int], dtype: type[np.floating]
) -> np.ndarray:
    from kuiper.aggregation.kernels import order
    from kuiper.aggregation.kernels.products import ROWS, products, upper_tiles

    n, d = rows_nd.shape
    first, low, high = np.arange(median_of), (median_of - 1) // 2, median_of // 2
    total = np.zeros((n + ROWS, n + ROWS))
    for part in parts(rows_nd, far, 0):
        totals = np.zeros((part.chunks, *total.shape))
        median, centre = 0, np.empty(0, part.values.dtype)
        if centre_d is not None:
            centre = part.vector(centre_d)
        elif in_registers(median_of, d):
            median = order.in_registers(part.values.dtype, median_of, 0, 0, low, high).address
        else:
            centre = np.empty(part.values.shape[1], part.values.dtype)
            statistic_of(part, first, centre, 0, 0, low, high, d)
        part.share(products, part.values, centre, first, median, upper_tiles(n + 1), np.empty(0, dtype), totals)
        with np.errstate(invalid="ignore", over="ignore"):
            for one in totals:
                total += one
    upper = np.triu(total[: n + 1, : n + 1])
    return upper + np.triu(upper, 1).T
