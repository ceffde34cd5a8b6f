"""The compiled Gram product of rows about a centre, in float32 or float64; see `compiled` for the form of a kernel.

Columns are taken a block at a time. Each lane of a cache line adds up the products of 32 columns, and 32 such sums are
added before they go into the total in float64. The order is the same for vectors of every width, and so are the bits.

Dimension letters: n rows, d parameters, p points, w columns of a block, t tiles, q chunks.
"""

from functools import lru_cache
from typing import Any

import numpy as np
from llvmlite import ir
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

from kuiper.aggregation.kernels.cache import njit
from kuiper.aggregation.kernels.emit import LANES, apply, prefetch
from kuiper.aggregation.kernels.memory import zeros
from kuiper.aggregation.kernels.openmp import ALLOCATES, OPTIONS, share
from kuiper.aggregation.kernels.vectors import VECTOR_BYTES, Array, fused, index, opaque, some_lanes, steps

ROWS, COLUMNS = 4, 3
"""Of a tile of products: its 12 sums and 4 operands fill the registers of AVX2."""
GROUP = 2 * ROWS
"""Points that stay in the first-level cache while all others pass by."""
LINE, HALF = 64, 32
"""Bytes of a cache line, and of the sums that are kept of each product."""
LINES, BLOCKS = 32, 16
"""Cache lines of a point in a block; blocks whose sums are added in the dtype of the products."""


@njit(**OPTIONS)
def products(threads, done, cut, *arguments):
    share(_products, arguments, threads, done, cut)


@njit(**ALLOCATES)
def _products(chunk, start, stop, rows, centre, chosen, median, tiles, like, totals):
    """totals[chunk] = the inner products of rows and origin less a centre, over a chunk's columns.

    Args:
        centre: (d,) in the rows' dtype; not looked at where there is a `median`.
        median: the address of `order.in_registers`, for the median of the rows `chosen`, or 0.
        tiles: (t, 2) int64, see `upper_tiles`.
        like: an array of the dtype in which products are made.
        totals: (q, p, p) float64 zeros, p = n + ROWS; the upper triangles, by tiles.
    """
    n, line, lanes = len(rows), LINE // like.itemsize, HALF // like.itemsize
    most = LINES * line
    block = zeros((n + ROWS, most + line), like.dtype)  # a line more: else all rows share a few sets of the cache
    sums, medians = zeros((len(tiles), ROWS * COLUMNS * lanes), like.dtype), zeros((most,), rows.dtype)
    origin, nothing, vector = zeros((most,), like.dtype), zeros((most,), rows.dtype), VECTOR_BYTES // like.itemsize
    for column in range(start, stop, most):
        width, about = min(most, stop - column), centre[column:]
        if median != 0:
            begin = min(column, stop - LANES)
            apply(median, rows, begin, chosen, medians, 0, column + width - begin)
            about = medians[column - begin :]
        whole = width - width % line
        for k in range(width):
            origin[k] = -about[k]
        for i in range(n + 1):
            row = rows[i, column:] if i < n else nothing
            _add_lines(row, origin, whole, block[i])
            for k in range(whole, whole + line if whole < width else whole):
                place = (k % line // vector * LINES + k // line) * vector + k % vector
                block[i, place] = row[k] + origin[k] if k < width else 0
        for tile in range(len(tiles)):
            _add_tile(block, tiles, tile, width, sums, rows, tile * n // len(tiles), column + most)
        if column + most >= stop or (column - start) // most % BLOCKS == BLOCKS - 1:
            for tile in range(len(tiles)):
                own, corner = sums[tile], totals[chunk, tiles[tile, 0] :, tiles[tile, 1] :]
                for r in range(ROWS):
                    for c in range(COLUMNS):
                        total = 0.0
                        for lane in range(lanes):
                            total += own[(r * COLUMNS + c) * lanes + lane]
                        corner[r, c] += total
                for k in range(len(own)):
                    own[k] = 0


@lru_cache(maxsize=16)
def upper_tiles(points: int) -> np.ndarray:
    """Return the first row and column (t, 2) of each tile that covers the upper triangle, a GROUP of rows at a time."""
    return np.array(
        [
            (i, j)
            for first in range(0, points, GROUP)
            for j in range(first, points, COLUMNS)
            for i in range(first, min(first + GROUP, j + COLUMNS, points), ROWS)
        ]
    )


@intrinsic
def _add_lines(typing: Any, row: Any, origin: Any, width: Any, point: Any) -> Any:
    """Write row[:width] + origin[:width], whole cache lines, to a point of a block.

    A point holds the first vector of each of its LINES, then the second, and so on. So each pass of `_add_tile` reads
    consecutive memory.
    """
    signature = types.void(row, origin, width, point)

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        source, shift, target = (Array(context, builder, signature.args[at], arguments[at]) for at in (0, 1, 3))
        line, lanes = LINE // target.bytes, VECTOR_BYTES // target.bytes
        load = source.load if source.bytes == target.bytes else source.vector
        with steps(builder, arguments[2], line) as k:
            for offset in range(0, line, lanes):
                here = builder.add(k, index(offset))
                value = builder.fadd(load(None, here, lanes), shift.load(None, here, lanes))
                target.store(value, None, builder.add(builder.udiv(k, index(line // lanes)), index(offset * LINES)))
        return context.get_dummy_value()

    return signature, generate


@intrinsic
def _add_tile(
    typing: Any, block: Any, tiles: Any, tile: Any, width: Any, sums: Any, rows: Any, row: Any, at: Any
) -> Any:
    """Add the products of a tile's points to sums[tile], lane by lane; meanwhile fetch rows[row, at : at + width].

    Args:
        block: p points of LINES + 1 cache lines, as `_add_lines` writes them; zero from `width` to the end of its line.
        sums: (t, ROWS COLUMNS lanes), of the same dtype.
    """
    signature = types.void(block, tiles, tile, width, sums, rows, row, at)

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        points, corners, target, source = (
            Array(context, builder, signature.args[place], arguments[place]) for place in (0, 1, 4, 5)
        )
        tile, width, row, at = (arguments[place] for place in (2, 3, 6, 7))
        i, j = (builder.load(corners.at(tile, index(axis))) for axis in (0, 1))
        line, half, lanes = (size // points.bytes for size in (LINE, HALF, VECTOR_BYTES))
        zero = ir.Constant(ir.VectorType(points.scalar, lanes), [0.0] * lanes)
        pitch, lines = (LINES + 1) * line, builder.udiv(builder.add(width, index(line - 1)), index(line))
        firsts = [points.starting_at(first, index(0)) for first in (i, j)]
        following = source.starting_at(row, at)
        with steps(builder, index(line * LINES), lanes * LINES) as offset:
            totals = [cgutils.alloca_once_value(builder, zero) for _ in range(ROWS * COLUMNS)]
            with steps(builder, lines, 1) as k:
                here = builder.add(offset, builder.mul(k, index(lanes)))
                prefetch(builder, following.address(here))
                left, right = (first.starting_at(None, here) for first in firsts)
                ys = [right.load(None, index(c * pitch), lanes) for c in range(COLUMNS)]
                for r in range(ROWS):
                    x = left.load(None, index(r * pitch), lanes)
                    for total, y in zip(totals[r * COLUMNS :], ys, strict=False):
                        builder.store(fused(builder, builder.load(total), x, y), total)
            own = target.starting_at(opaque(builder, tile), index(0))  # else LLVM copies these sums to the stack
            for entry, total in enumerate(totals):
                value = own.load(None, index(entry * half), half)
                for first in range(0, lanes, half):
                    value = builder.fadd(value, some_lanes(builder, builder.load(total), first, half))
                own.store(value, None, index(entry * half))
        return context.get_dummy_value()

    return signature, generate
