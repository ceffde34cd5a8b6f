"""Compiled kernels for rows on a CPU: order statistics, Gram matrices, weighted sums, norms.

Numba is imported, and code compiled or read from its cache on disk, at the first call. Bits depend neither
on how many threads share the work (`torch.set_num_threads`) nor on how rows lie in memory.

Dimension letters: n rows, d parameters, m vectors, p points, q chunks.
"""

from collections.abc import Callable

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.kernels.chunks import NATIVE, parts, written
from kuiper.aggregation.kernels.inner_products import gram as gram
from kuiper.aggregation.kernels.statistics import STATISTICS as STATISTICS
from kuiper.aggregation.kernels.statistics import statistic as statistic

_DENSE = 0.2
"""Share of non-zero weights from which on zero weights are multiplied too."""


def combine(rows_nd: Tensor, weights_mn: np.ndarray, divisors_m: np.ndarray) -> Tensor:
    """weights @ rows / divisors, (m, d) in the rows' dtype, added in float64 row after row.

    A row whose weight is 0 is not read.
    """
    from kuiper.aggregation.kernels import compiled

    vectors = len(weights_mn)
    result = empty(vectors, rows_nd)
    counts_m = np.count_nonzero(weights_mn, axis=1)
    used_mn = np.argsort(weights_mn == 0, axis=1, kind="stable")
    dense = vectors > 1 and counts_m.sum() > _DENSE * weights_mn.size and (divisors_m == 1).all()
    padded = np.pad(weights_mn, ((0, -vectors % compiled.TILE), (0, 0))) if dense else None
    for part in parts(rows_nd):
        bad = np.ones(part.chunks)
        with written(result, part) as out:
            if dense:
                part.share(compiled.mix, part.values, padded, out, bad)
            if bad.any():
                part.share(
                    compiled.combine, part.values, weights_mn, used_mn, counts_m, divisors_m, out, backwards=True
                )
    return result


def combine_each(rows_bnd: Tensor, weights_bn: np.ndarray) -> Tensor:
    """Return the weighted mean of each group of rows, (b, d) in the rows' dtype, with the bits of `combine`.

    Args:
        rows_bnd: of NATIVE dtypes, contiguous.
    """
    from kuiper.aggregation.kernels import compiled

    result = torch.empty((len(rows_bnd), rows_bnd.shape[2]), dtype=rows_bnd.dtype)
    used, counts = np.argsort(weights_bn == 0, axis=1, kind="stable"), np.count_nonzero(weights_bn, axis=1)
    compiled.combine_each(rows_bnd.numpy(), weights_bn, used, counts, weights_bn.sum(1), result.numpy())
    return result


def squared_norms_each(rows_bnd: Tensor, centres_b: np.ndarray) -> np.ndarray:
    """Return the squared distances of the rows from row centres[b] of their group, (b, n), as `squared_norms` does.

    Args:
        rows_bnd: of NATIVE dtypes, contiguous, at most `chunk_size(n)` columns.
    """
    from kuiper.aggregation.kernels import compiled

    distances = np.empty(rows_bnd.shape[:2])
    compiled.norms_each(rows_bnd.numpy(), centres_b, distances)
    return distances


def finite_means(rows_nd: Tensor) -> Tensor:
    """Mean of the finite values of every column, (d,) in the rows' dtype; 0 where there is none."""
    if (mean := combine(rows_nd, np.ones((1, len(rows_nd))), np.array([float(len(rows_nd))]))[0]).isfinite().all():
        return mean
    total_d, count_d = torch.zeros(2, rows_nd.shape[1], dtype=torch.float64)
    for row_d in rows_nd.detach():
        total_d += row_d.nan_to_num(0.0, 0.0, 0.0)
        count_d += row_d.isfinite()
    return (total_d / count_d.clamp_min(1)).to(rows_nd.dtype)


def squared_norms(rows_nd: Tensor, centre_d: Tensor | None = None) -> np.ndarray:
    """Squared norms of every row less a centre, (n,) float64; not finite where a row is not, or overflows."""
    from kuiper.aggregation.kernels import compiled

    return _row_sums(compiled.norms, rows_nd, torch.zeros(1).expand(rows_nd.shape[1]) if centre_d is None else centre_d)


def dots(rows_nd: Tensor, vector_d: Tensor) -> np.ndarray:
    """Return the inner product of every row with a vector, (n,) float64."""
    from kuiper.aggregation.kernels import compiled

    return _row_sums(compiled.dots, rows_nd, vector_d)


def _row_sums(kernel: Callable[..., None], rows_nd: Tensor, vector_d: Tensor) -> np.ndarray:
    """Run a kernel that gives one number per chunk and row, and add the chunks in order."""
    total = np.zeros(len(rows_nd))
    for part in parts(rows_nd):
        sums = np.empty((part.chunks, len(rows_nd)))
        part.share(kernel, part.values, part.vector(vector_d), sums)
        with np.errstate(invalid="ignore", over="ignore"):
            for one in sums:
                total += one
    return total


def moments(rows_nd: Tensor, count: int = 2) -> Tensor:
    """Mean of every column and, for a count of 2, its standard deviation with ddof 1: (count, d) float64.

    Added row after row.
    """
    from kuiper.aggregation.kernels import compiled

    result = np.empty((count, rows_nd.shape[1]))
    for part in parts(rows_nd):
        out = np.empty((count, part.values.shape[1])) if part.is_copy else result
        part.share(compiled.moments, part.values, np.ones(len(rows_nd)), np.arange(len(rows_nd)), out)
        if part.is_copy:
            result[:, part.columns] = out[:, : part.width]
    return torch.from_numpy(result)


def add_on_grid(rows_nd: Tensor, weights_n: np.ndarray, to_grid: float, total_d: Tensor) -> None:
    """Add (to_grid + weight row) - to_grid of every row to total_d, (d,) float64, in one read.

    Args:
        rows_nd: float32 or float64, with unit stride along a row.
    """
    from kuiper.aggregation.kernels import compiled

    compiled.add_on_grid(rows_nd.numpy(), weights_n, np.arange(len(rows_nd)), np.array([to_grid]), total_d.numpy())


def sampled_columns(first_d: Tensor, second_d: Tensor, count: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the columns (count,) at equal steps of their cumulated shares, and the share of each; all sum to 1.

    A column's share is the mean of 1/d and its parts in the squares of two vectors (d,) float64.
    """
    from kuiper.aggregation.kernels import compiled

    columns, shares = np.empty(count, np.int64), np.empty(count)
    compiled.sampled_columns(*(one.contiguous().numpy() for one in (first_d, second_d)), columns, shares)
    return columns, shares


def empty(count: int, rows_nd: Tensor) -> Tensor:
    """Return memory (count, d) in the rows' dtype; allocated by NumPy, in huge pages, in a third of the time."""
    if rows_nd.dtype not in NATIVE:
        return torch.empty((count, rows_nd.shape[1]), dtype=rows_nd.dtype)
    dtype = np.float64 if rows_nd.dtype == torch.float64 else np.float32
    return torch.from_numpy(np.empty((count, rows_nd.shape[1]), dtype))
