"""LLVM code for the product of weights and rows in float64, a tile at a time in vector registers.

Sums are fused (one rounding per multiply-add) where the machine can, and in the order of the rows.

Dimension letters: w columns, n rows, m vectors.
"""

from typing import Any

from llvmlite import ir
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

from kuiper.aggregation.kernels.vectors import LANES, Array, fused, index, spread, steps

TILE = 4
PANEL = LANES * (4 if LANES == 8 else 3)
"""Columns whose sums are in registers at a time: AVX2 has half as many registers as AVX-512."""


@intrinsic
def panel(typing: Any, rows: Any, weights: Any, first: Any, n: Any, sums: Any, column: Any) -> Any:
    """sums[v, column + k] = sum over i < n of weights[v, i] rows[i, column + k], TILE v from `first`, k < PANEL.

    Args:
        rows: (n, w) float64, unit stride, all finite: weights of 0 are multiplied by, too. Added in their order.
        weights: (m, n) float64, m a multiple of TILE.
        sums: (m, w) float64, unit stride.
    """
    signature = types.void(rows, weights, first, n, sums, column)

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        source, factors, target = (Array(context, builder, signature.args[at], arguments[at]) for at in (0, 1, 4))
        vectors = [builder.add(arguments[2], index(r)) for r in range(TILE)]
        columns = [builder.add(arguments[5], index(c)) for c in range(0, PANEL, LANES)]
        zero = ir.Constant(ir.VectorType(ir.DoubleType(), LANES), [0.0] * LANES)
        totals = [[cgutils.alloca_once_value(builder, zero) for _ in columns] for _ in vectors]
        with steps(builder, arguments[3], 1) as i:
            ys = [source.load(i, here, LANES) for here in columns]
            for v, some in zip(vectors, totals, strict=True):
                x = spread(builder, builder.load(factors.at(v, i)))
                for y, total in zip(ys, some, strict=True):
                    builder.store(fused(builder, builder.load(total), x, y), total)
        for v, some in zip(vectors, totals, strict=True):
            for here, total in zip(columns, some, strict=True):
                target.store(builder.load(total), v, here)
        return context.get_dummy_value()

    return signature, generate
