"""The kernels that Numba compiles. A call's columns are split into chunks, which torch's threads share.

Each kernel is two functions: `_name` works on one chunk, the columns start..stop-1, and `name` (see `share` for
its first arguments) on all. The result of a column has the column's index.

They release the interpreter's lock, keep temporaries in the cache, and leave code on disk for the next
process. Dimension letters: n rows, d parameters, m vectors, p points, q chunks.
"""

import numpy as np

from kuiper.aggregation.kernels.cache import njit
from kuiper.aggregation.kernels.chunks import LANES
from kuiper.aggregation.kernels.emit import fetch
from kuiper.aggregation.kernels.memory import zeros
from kuiper.aggregation.kernels.multiply import PANEL, TILE, panel
from kuiper.aggregation.kernels.openmp import ALLOCATES, INNER, OPTIONS, share
from kuiper.aggregation.kernels.stream import ON_GRID, SQUARED, WEIGHTED, WIDE, add_rows, dot, squares

BLOCK = 512
"""Columns that are worked on at a time, in the cache."""
MIXED = 192
"""Columns that are mixed at a time, a multiple of PANEL: 100 rows and their sums fit the second-level cache."""
PITCH = MIXED + 8
"""Values from one row of these to the next, an odd number of cache lines: else rows would share a few cache sets."""
LONG = 4096
"""Columns of a row that are read in one go, where only their sums have to stay in the cache."""


@njit(**OPTIONS)
def combine(threads, done, cut, *arguments):
    share(_combine, arguments, threads, done, cut)


@njit(**ALLOCATES)
def _combine(chunk, start, stop, rows, weights, used, counts, divisors, out):
    """out[v, k] = sum over i of weights[v, i] rows[i, k], over divisors[v], in float64, row after row.

    Args:
        weights: (m, n) float64.
        used: (m, n) int64, first the rows whose weight is not 0, ascending; no other is looked at.
        counts, divisors: (m,) int64 and float64, how many those are, and what their sum is divided by.
        out: (m, d) in the rows' dtype.
    """
    room = zeros((min(LONG, stop - start),), np.float64)
    for column in range(start, stop, LONG):
        sums = room[: stop - column]
        for v in range(len(weights)):
            add_rows(WEIGHTED, rows, column, weights[v], used[v, : counts[v]], sums, sums)
            result, divisor = out[v, column:], divisors[v]
            if divisor == 1:  # a division takes longer than the sum of a few rows
                for k in range(len(sums)):
                    result[k], sums[k] = sums[k], 0
            else:
                for k in range(len(sums)):
                    result[k], sums[k] = sums[k] / divisor, 0


@njit(**OPTIONS)
def add_on_grid(rows, weights, used, to_grid, total):
    """total[k] += sum over i of (to_grid[0] + weights[i] rows[i, k]) - to_grid[0]; used: 0..n-1."""
    for column in range(0, len(total), LONG):
        add_rows(ON_GRID, rows, column, weights, used, to_grid, total[column : column + LONG])


@njit(**OPTIONS)
def permute(rows, order, origin, out):
    """out = rows[:, order], less `origin` unless that is None. The number of columns is a multiple of LANES."""
    for i in range(len(rows)):
        row, result = rows[i], out[i]
        for line in range(0, len(order), LANES):
            fetch(rows, i + 1, line)
            fetch(out, i + 1, line)
            if origin is not None:
                fetch(origin, i + 1, line)
            for lane in range(LANES):
                k = np.uint64(line + lane)  # An unsigned index needs no test for negative values.
                result[k] = row[order[k]] if origin is None else row[order[k]] - origin[i, k]


@njit(**OPTIONS, fastmath={"contract"})
def add_change_on_grid(new, order, old, weight, to_grid, total, undo):
    """`add_on_grid` of new[:, order] - old to `total`; see `permute`. With `undo`, `new` gets the old values back."""
    for i in range(len(new)):
        after, before, sums = new[i], old[i], total[i]
        for line in range(0, len(order), LANES):
            fetch(new, i + 1, line)
            fetch(old, i, line + BLOCK)
            fetch(total, i, line + BLOCK)
            fetch(total, i, line + BLOCK + LANES // 2)
            for lane in range(LANES):
                k = np.uint64(line + lane)
                place, value = order[k], before[k]
                sums[k] += (to_grid + weight * np.float64(after[place] - value)) - to_grid
                if undo:
                    after[place] = value


@njit(**OPTIONS)
def combine_each(rows, weights, used, counts, divisors, out):
    """`_combine` for groups of rows (b, n, d), one vector of each: out (b, d)."""
    for b in range(len(rows)):
        one = slice(b, b + 1)
        _combine(0, 0, rows.shape[2], rows[b], weights[one], used[one], counts[one], divisors[one], out[one])


@njit(**OPTIONS)
def mix(threads, done, cut, *arguments):
    share(_mix, arguments, threads, done, cut)


@njit(**ALLOCATES)
def _mix(chunk, start, stop, rows, weights, out, bad):
    """`_combine` by tiles, weights of 0 multiplied, too, and divisors of 1: the same bits if all is finite.

    Args:
        weights: (m, n) float64, m a multiple of TILE; the first len(out) are meant.
        bad: (q,) float64; bad[chunk] = 0.0, or NaN where a value was not finite (and `out` means nothing).
    """
    n, check = len(rows), zeros((MIXED,), np.float64)
    sums, wide = zeros((len(weights), PITCH), np.float64), zeros((n, PITCH), np.float64)
    for column in range(start, stop, MIXED):
        width = min(MIXED, stop - column)
        for i in range(n):
            row, values = rows[i, column : column + width], wide[i]
            for k in range(width):
                values[k] = row[k]
                check[k] += values[k] - values[k]
        for part in range(0, width, PANEL):
            for first in range(0, len(weights), TILE):
                for i in range(first * n // len(weights), (first + TILE) * n // len(weights)):
                    fetch(rows, i, column + MIXED + part)
                for v in range(first, first + TILE):
                    fetch(out, v, column + part)
                panel(wide, weights, first, n, sums, part)
        for v in range(len(out)):
            result, total = out[v, column : column + width], sums[v]
            for k in range(width):
                result[k] = total[k]
    bad[chunk] = 0
    for k in range(len(check)):  # loading a kernel with `sum` would import SciPy
        bad[chunk] += check[k]


@njit(**OPTIONS)
def norms(threads, done, cut, *arguments):
    share(_norms, arguments, threads, done, cut)


@njit(**INNER)
def _norms(chunk, start, stop, rows, centre, distances):
    """distances[chunk, i] = squared distance of rows[i] from centre (d,), in float64; distances: (q, n)."""
    distances[chunk] = 0
    for column in range(start, stop, LONG):
        last = min(column + LONG, stop)
        wide = last - (last - column) % WIDE
        for i in range(rows.shape[0]):
            total = squares(rows, i, column, wide - column, centre)
            for k in range(wide, last):
                away = np.float64(rows[i, k]) - np.float64(centre[k])
                total += away * away
            distances[chunk, i] += total


@njit(**OPTIONS)
def norms_each(rows, centres, distances):
    """`_norms` for groups of rows (b, n, d), about the row centres[b] of each: distances (b, n)."""
    for b in range(len(rows)):
        _norms(b, 0, rows.shape[2], rows[b], rows[b, centres[b]], distances)


@njit(**OPTIONS)
def dots(threads, done, cut, *arguments):
    share(_dots, arguments, threads, done, cut)


@njit(**INNER)
def _dots(chunk, start, stop, rows, vector, products):
    """products[chunk, i] = inner product of rows[i] and vector (d,), in float64; products: (q, n)."""
    products[chunk] = 0
    for column in range(start, stop, LONG):
        last = min(column + LONG, stop)
        wide = last - (last - column) % WIDE
        for i in range(rows.shape[0]):
            total = dot(rows, i, column, wide - column, vector)
            for k in range(wide, last):
                total += np.float64(rows[i, k]) * np.float64(vector[k])
            products[chunk, i] += total


@njit(**OPTIONS)
def moments(threads, done, cut, *arguments):
    share(_moments, arguments, threads, done, cut)


@njit(**INNER)
def _moments(chunk, start, stop, rows, ones, used, out):
    """out[0, k] = mean of rows[:, k], out[1, k] = their deviation with ddof 1, if there is such a row; in row order.

    Args:
        ones, used: (n,) ones, and 0..n-1.
        out: (1, d) or (2, d) float64.
    """
    width = LONG if len(out) == 1 else BLOCK
    for column in range(start, stop, width):
        means = out[0, column : min(column + width, stop)]
        for k in range(len(means)):
            means[k] = 0
        add_rows(WEIGHTED, rows, column, ones, used, means, means)
        for k in range(len(means)):
            means[k] /= len(rows)
        if len(out) > 1:
            sums = out[1, column : column + len(means)]
            for k in range(len(sums)):
                sums[k] = 0
            add_rows(SQUARED, rows, column, ones, used, means, sums)
            for k in range(len(sums)):
                sums[k] = np.sqrt(sums[k] / max(len(rows) - 1, 1))


@njit(**{**OPTIONS, "_nrt": True})
def sampled_columns(first, second, columns, shares):
    """Write the columns at equal steps of the cumulated shares, and their shares; see `kernels.sampled_columns`."""
    d = len(first)
    groups = d // WIDE
    sizes, scales, origin = zeros((2, groups), np.float64), zeros((2,), np.float64), zeros((WIDE,), np.float64)
    whole = 1.0
    for which, vector in enumerate((first, second)):
        size, grouped = 0.0, vector[: groups * WIDE].reshape(groups, WIDE)
        for group in range(groups):
            sizes[which, group] = squares(grouped, group, 0, WIDE, origin)
            size += sizes[which, group]
        for k in range(groups * WIDE, d):
            size += vector[k] * vector[k]
        if 0 < size < np.inf:
            scales[which], whole = 1 / size, whole + 1
    group, before = 0, 0.0
    for turn in range(len(columns)):
        wanted = (turn + 0.5) / len(columns) * whole
        while group < groups:
            part = WIDE / d + scales[0] * sizes[0, group] + scales[1] * sizes[1, group]
            if not before + part < wanted:
                break
            group, before = group + 1, before + part
        reached = before
        for k in range(min(group * WIDE, d - 1), d):
            part = 1 / d + scales[0] * first[k] * first[k] + scales[1] * second[k] * second[k]
            columns[turn], shares[turn], reached = k, part / whole, reached + part
            if not reached < wanted:
                break
