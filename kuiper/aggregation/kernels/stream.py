"""LLVM code for rows that are read once: weighted sums of rows, and squared distances.

Left to itself LLVM takes vectors of half the width that AVX-512 has, and keeps sums in memory.

Dimension letters: n rows, d parameters, m vectors, w columns.
"""

from typing import Any

from llvmlite import ir
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

from kuiper.aggregation.kernels.emit import prefetch
from kuiper.aggregation.kernels.vectors import LANES, Array, fused, index, spread, steps, total

WIDE = 64
"""Columns of which `squares` takes a multiple."""
SEVERAL = 8 * LANES
"""Columns whose sums `add_rows` keeps in registers."""
STREAMS = 8
"""Rows that are read side by side: a processor follows few streams, and more are read half as fast."""
WEIGHTED, ON_GRID, SQUARED = range(3)
_F64 = ir.DoubleType()


@intrinsic(prefer_literal=True)
def add_rows(typing: Any, term: Any, rows: Any, column: Any, weights: Any, used: Any, about: Any, sums: Any) -> Any:
    """sums[k] += a term of x = rows[i, column + k], for each i of `used` in their order; in float64.

    Args:
        term: a constant. WEIGHTED: weights[i] x, fused; ON_GRID: (about[0] + weights[i] x) - about[0];
            SQUARED: (x - about[k])^2.
        rows: (n, d) float32 or float64, unit stride.
        weights: (n,) float64.
        used: int64.
        about, sums: float64, unit stride.
    """
    signature = types.void(term, rows, column, weights, used, about, sums)
    kind = term.literal_value

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        source, factors, order, other, target = (
            Array(context, builder, signature.args[at], arguments[at]) for at in (1, 3, 4, 5, 6)
        )

        def added(value: Any, x: Any, row: Any, k: Any, lanes: int) -> Any:
            if kind == SQUARED:
                away = builder.fsub(x, other.load(None, k, lanes))
                return builder.fadd(value, builder.fmul(away, away))
            weight = spread(builder, builder.load(factors.at(row)), lanes)
            if kind == WEIGHTED:
                return fused(builder, value, weight, x)
            to_grid = spread(builder, builder.load(other.at(index(0))), lanes)
            return builder.fadd(value, builder.fsub(fused(builder, to_grid, weight, x), to_grid))

        def add(first: Any, count: Any, k: Any, columns: int) -> None:
            lanes, sums = min(columns, LANES), target.starting_at(None, k)
            places = [index(at) for at in range(0, columns, lanes)]
            totals = [cgutils.alloca_once_value(builder, sums.load(None, here, lanes)) for here in places]
            with steps(builder, count, 1) as turn:
                row = builder.load(order.at(builder.add(first, turn)))
                values = source.starting_at(row, builder.add(arguments[2], k))
                for here in places[:: 16 // LANES] if kind == SQUARED else ():  # these are in the cache: fetch the next
                    prefetch(builder, values.starting_at(None, target.size).address(here))
                for here, pointer in zip(places, totals, strict=True):
                    x = values.vector(None, here, lanes)
                    builder.store(added(builder.load(pointer), x, row, builder.add(k, here), lanes), pointer)
            for here, pointer in zip(places, totals, strict=True):
                sums.store(builder.load(pointer), None, here)

        rest = builder.urem(target.size, index(SEVERAL))
        wide = builder.sub(target.size, rest)
        with steps(builder, order.size, STREAMS) as first:
            left = builder.sub(order.size, first)
            count = builder.select(builder.icmp_signed("<", left, index(STREAMS)), left, index(STREAMS))
            with steps(builder, wide, SEVERAL) as k:
                add(first, count, k, SEVERAL)
            with steps(builder, rest, 1) as k:
                add(first, count, builder.add(wide, k), 1)
        return context.get_dummy_value()

    return signature, generate


@intrinsic
def squares(typing: Any, rows: Any, row: Any, column: Any, width: Any, centre: Any) -> Any:
    """Sum of (rows[row, column + k] - centre[column + k])^2 over k < width, a multiple of WIDE; float64."""
    return types.float64(rows, row, column, width, centre), _row_sum(of_squares=True)


@intrinsic
def dot(typing: Any, rows: Any, row: Any, column: Any, width: Any, vector: Any) -> Any:
    """Sum of rows[row, column + k] vector[column + k] over k < width, a multiple of WIDE; float64."""
    return types.float64(rows, row, column, width, vector), _row_sum(of_squares=False)


def _row_sum(of_squares: bool) -> Any:
    """Return the code generator of `squares` or of `dot`."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        source = Array(context, builder, signature.args[0], arguments[0])
        about = Array(context, builder, signature.args[4], arguments[4])
        zero = ir.Constant(ir.VectorType(_F64, LANES), [0.0] * LANES)
        sums = [cgutils.alloca_once_value(builder, zero) for _ in range(WIDE // LANES)]
        with steps(builder, arguments[3], WIDE) as k:
            for part, pointer in enumerate(sums):
                here = builder.add(arguments[2], builder.add(k, index(part * LANES)))
                if part * LANES * source.bytes % 64 == 0:
                    prefetch(builder, source.address(builder.add(arguments[1], index(1)), here))
                x, y = source.vector(arguments[1], here, LANES), about.vector(None, here, LANES)
                if of_squares:
                    x = y = builder.fsub(x, y)
                builder.store(fused(builder, builder.load(pointer), x, y), pointer)
        whole = [builder.load(pointer) for pointer in sums]
        while len(whole) > 1:
            whole = [builder.fadd(*pair) for pair in zip(whole[::2], whole[1::2], strict=True)]
        return total(builder, whole[0])

    return generate
