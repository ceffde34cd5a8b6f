"""Order statistics of columns, compiled: in vector registers, or in the cache for small inputs.

See `compiled` for what the functions of all kernels have in common. Dimension letters: n rows, d parameters,
q chunks.
"""

from functools import lru_cache
from typing import Any

import numpy as np
from numba import types

from kuiper.aggregation.kernels.cache import cfunc, njit
from kuiper.aggregation.kernels.emit import LANES, MEAMED, MEDIAN, PHOCAS, apply, statistic
from kuiper.aggregation.kernels.memory import zeros
from kuiper.aggregation.kernels.openmp import ALLOCATES, INNER, OPTIONS, share

BLOCK = 512
"""Columns that are worked on at a time, in the cache."""


@lru_cache(maxsize=256)
def in_registers(dtype: np.dtype, n: int, f: int, what: int, low: int, high: int) -> Any:
    """`in_cache` for one n and statistic, with columns in registers: four times as fast, but compiled for each.

    Returns:
        Compiled code, whose `address` kernels take; see `emit.apply`. At least LANES columns, a register of them.
    """
    bits = 8 * dtype.itemsize

    def run(rows, stride, chosen, out, columns):
        return statistic(rows, stride, chosen, out, columns, bits, n, f, what, low, high)

    run.__qualname__ += f"_{bits}_{n}_{f}_{what}_{low}_{high}"  # Symbols that other processes compiled must differ.
    return cfunc(run, types.float64(*[types.int64] * 5), error_model="numpy", _nrt=False)


@njit(**OPTIONS)
def by_registers(threads, done, cut, *arguments):
    share(_by_registers, arguments, threads, done, cut)


@njit(**INNER)
def _by_registers(chunk, start, stop, rows, chosen, out, bad, function):
    first = min(start, stop - LANES)
    bad[chunk] = apply(function, rows, first, chosen, out, first, stop - first)


@njit(**OPTIONS)
def in_cache(threads, done, cut, *arguments):
    share(_in_cache, arguments, threads, done, cut)


@njit(**ALLOCATES)
def _in_cache(chunk, start, stop, rows, chosen, out, bad, steps, what, f, low, high):
    """out[k] = a statistic of rows[chosen, k]; bad[chunk] = 0.0, or NaN where a value was not finite.

    Args:
        rows: (m, d) float32 or float64.
        chosen: (n,) int64.
        out: (d,) of the rows' dtype.
        bad: (q,) float64.
        steps: (s, 2) int32, the network that puts the ranks that are needed in sorted position.
        what: MEDIAN (midpoint of the ranks low and high), TRIMMED, MEAMED or PHOCAS.
    """
    n = len(chosen)
    kept = n - f
    block, check = zeros((n, BLOCK), rows.dtype), zeros((BLOCK,), rows.dtype)
    centre, shift = zeros((BLOCK,), np.float64), zeros((BLOCK,), np.float64)
    for column in range(start, stop, BLOCK):
        width = min(BLOCK, stop - column)
        for i in range(n):
            row, values = rows[chosen[i], column : column + width], block[i]
            for k in range(width):
                values[k] = row[k]
                check[k] += row[k] - row[k]
        _exchange(block, width, steps)
        if what == MEDIAN and low == high:
            for k in range(width):
                out[column + k] = block[low, k]
            continue
        if what in (MEDIAN, MEAMED):
            lower, upper = block[low], block[high]
            for k in range(width):
                centre[k] = np.float64(lower[k]) * 0.5 + np.float64(upper[k]) * 0.5
        else:
            centre[:width] = 0
            for rank in range(f, kept):
                values = block[rank]
                for k in range(width):
                    centre[k] += np.float64(values[k])
            for k in range(width):
                centre[k] /= n - 2 * f
        if what in (MEAMED, PHOCAS):
            _nearest(block, width, kept, centre, shift)
        for k in range(width):
            out[column + k] = centre[k]
    bad[chunk] = 0
    for k in range(len(check)):  # loading a kernel with `sum` would import SciPy
        bad[chunk] += check[k]


@njit(inline="always", **OPTIONS)
def _exchange(block, width, steps):
    for step in range(len(steps)):
        low, high = block[steps[step, 0]], block[steps[step, 1]]
        for k in range(width):
            less = low[k] < high[k]
            low[k], high[k] = (low[k] if less else high[k]), (high[k] if less else low[k])


@njit(inline="always", **OPTIONS)
def _nearest(block, width, kept, centre, shift):
    """Replace centre[k] by the mean of the `kept` ascending values block[:, k] that are nearest to it.

    They are neighbours: the window starts after as many values as are farther below the centre than what
    would enter is above it. Equally far: the lower value stays.
    """
    n = len(block)
    shift[:width] = 0
    for first in range(n - kept):
        leaving, entering = block[first], block[first + kept]
        for k in range(width):
            above, below = np.float64(entering[k]) - centre[k], centre[k] - np.float64(leaving[k])
            shift[k] += 1.0 if above < below else 0.0
    centre[:width] = 0
    for rank in range(n):
        values, late, early = block[rank], np.float64(rank), np.float64(rank - kept)
        for k in range(width):
            inside = (late >= shift[k]) & (early < shift[k])
            centre[k] += np.float64(values[k]) if inside else 0.0
    for k in range(width):
        centre[k] /= kept
