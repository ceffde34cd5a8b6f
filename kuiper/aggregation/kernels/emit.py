"""LLVM code that Numba cannot express: order statistics of columns in vector registers.

A column's n values meet in n registers, LANES columns at a time, and go through a sorting network without
touching memory again, so that a median costs what reading its input costs. Each function here is emitted
once for every (n, ranks), with the network unrolled.

Dimension letters: n rows, d parameters.
"""

from __future__ import annotations

from typing import Any

from llvmlite import ir
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

from kuiper.aggregation.kernels.network import network, ranks
from kuiper.aggregation.kernels.vectors import VECTOR_BYTES

LANES = VECTOR_BYTES // 4
"""Columns at a time: one register of float32."""
AHEAD = 64
"""Columns ahead of the current one that are prefetched."""
MEDIAN, TRIMMED, MEAMED, PHOCAS = range(4)
_BYTES = ir.IntType(8).as_pointer()
_I32, _I64, _F64 = ir.IntType(32), ir.IntType(64), ir.DoubleType()
_WIDE = ir.VectorType(_F64, LANES)


@intrinsic(prefer_literal=True)
def statistic(
    typing: Any,
    rows: Any,
    stride: Any,
    chosen: Any,
    out: Any,
    bits: Any,
    n: Any,
    f: Any,
    what: Any,
    low: Any,
    high: Any,
) -> Any:
    """out[:LANES] = a statistic of the values rows[chosen, :LANES].

    Args:
        rows, out: addresses of float32 or float64, of as many `bits`.
        stride: bytes from a row to the next.
        chosen: address of n int64.
        n, f, what, low, high: constants; `low` and `high` are the ranks whose midpoint is the median.

    Returns:
        0.0, or NaN where a value was not finite (and `out` means nothing).
    """
    signature = types.float64(rows, stride, chosen, out, bits, n, f, what, low, high)
    constants = [literal.literal_value for literal in (n, f, what, low, high)]

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        emitter = _Emitter(builder, bits.literal_value)
        values, bad = emitter.load(arguments[0], arguments[1], arguments[2], constants[0])
        emitter.store(emitter.statistic(values, *constants), arguments[3])
        return emitter.total(bad)

    return signature, generate


@intrinsic
def apply(typing: Any, function: Any, rows: Any, column: Any, chosen: Any, out: Any, offset: Any, columns: Any) -> Any:
    """Call `order.in_registers`, given by its address, for rows[chosen, column:] and out[offset:]; 0.0 or NaN."""
    signature = types.float64(types.int64, rows, types.int64, chosen, out, types.int64, types.int64)

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        source, order, target = (
            context.make_array(signature.args[index])(context, builder, arguments[index]) for index in (1, 3, 4)
        )
        addresses = [
            builder.ptrtoint(pointer, _I64)
            for pointer in (
                builder.gep(source.data, [arguments[2]]),
                order.data,
                builder.gep(target.data, [arguments[5]]),
            )
        ]
        stride = cgutils.unpack_tuple(builder, source.strides)[0]
        kind = ir.FunctionType(_F64, [_I64] * 5).as_pointer()
        function = builder.inttoptr(arguments[0], kind)
        return builder.call(function, [addresses[0], stride, *addresses[1:], arguments[6]])

    return signature, generate


def prefetch(builder: Any, address: Any) -> None:
    """Prefetch an address into the second-level cache: there are more rows than a processor prefetches by itself."""
    kind = ir.FunctionType(ir.VoidType(), [_BYTES, _I32, _I32, _I32])
    function = cgutils.get_or_insert_function(builder.module, kind, "llvm.prefetch.p0")
    constants = [ir.Constant(_I32, value) for value in (0, 2, 1)]
    builder.call(function, [builder.inttoptr(address, _BYTES), *constants])


class _Emitter:
    """Vectors of LANES floating-point values of 32 or 64 bits."""

    def __init__(self, builder: Any, bits: int) -> None:
        self.builder = builder
        self.scalar = _F64 if bits == 64 else ir.FloatType()
        self.vector = ir.VectorType(self.scalar, LANES)
        self.bytes = bits // 8

    def load(self, base: Any, stride: Any, chosen: Any, n: int) -> tuple[list[Any], Any]:
        """The vectors of n rows' columns, and 0 x summed over them: NaN where one is not finite."""
        builder, zero = self.builder, ir.Constant(self.vector, [0.0] * LANES)
        chosen = builder.inttoptr(chosen, _I64.as_pointer())
        values, bad = [], zero
        for row in range(n):
            index = builder.load(builder.gep(chosen, [ir.Constant(_I64, row)]))
            address = builder.add(base, builder.mul(stride, index))
            value = builder.load(builder.inttoptr(address, self.vector.as_pointer()), align=self.bytes)
            prefetch(builder, builder.add(address, ir.Constant(_I64, AHEAD * self.bytes)))
            bad = builder.fadd(bad, builder.fmul(value, zero, flags=["contract"]), flags=["contract"])
            values.append(value)
        return values, bad

    def store(self, value: Any, address: Any) -> None:
        pointer = self.builder.inttoptr(address, self.vector.as_pointer())
        self.builder.store(value, pointer, align=self.bytes)

    def total(self, value: Any) -> Any:
        """The sum of a vector's lanes, float64."""
        total = ir.Constant(_F64, 0.0)
        for lane in range(LANES):
            one = self.builder.extract_element(value, ir.Constant(_I32, lane))
            total = self.builder.fadd(total, self._wide(one, _F64))
        return total

    def statistic(self, values: list[Any], n: int, f: int, what: int, low: int, high: int) -> Any:
        values = self.sorted(values, *ranks(n, f, what, low, high))
        if what in (TRIMMED, PHOCAS):
            trimmed = self.mean(values[f : n - f])
        if what == TRIMMED:
            return self.narrow(trimmed)
        if what == MEDIAN and low == high:
            return values[low]
        wide = [self._wide(value) for value in values] if what != MEDIAN else None
        centre = trimmed if what == PHOCAS else self.midpoint(values[low], values[high])
        return self.narrow(centre if wide is None else self.nearest(wide, n - f, centre))

    def sorted(self, values: list[Any], lowest: int, highest: int) -> list[Any]:
        builder, values = self.builder, list(values)
        for i, j in network(len(values), lowest, highest):
            less = builder.fcmp_ordered("<", values[i], values[j])
            values[i], values[j] = (
                builder.select(less, values[i], values[j]),
                builder.select(less, values[j], values[i]),
            )
        return values

    def midpoint(self, low: Any, high: Any) -> Any:
        """Midpoint of two values, halved before they are added: the sum of two large values could overflow."""
        builder, half = self.builder, ir.Constant(_WIDE, [0.5] * LANES)
        return builder.fadd(builder.fmul(self._wide(low), half), builder.fmul(self._wide(high), half))

    def mean(self, values: list[Any]) -> Any:
        """Mean in float64, added in the given order."""
        total = ir.Constant(_WIDE, [0.0] * LANES)
        for value in values:
            total = self.builder.fadd(total, self._wide(value))
        return self.builder.fdiv(total, ir.Constant(_WIDE, [float(len(values))] * LANES))

    def nearest(self, values: list[Any], kept: int, centre: Any) -> Any:
        """Mean of the `kept` of the ascending values that are nearest to `centre`.

        They are neighbours: the window starts after as many values as are farther below the centre than
        what would enter is above it. Equally far: the lower value stays.
        """
        builder, zero = self.builder, ir.Constant(_WIDE, [0.0] * LANES)
        start, ones = zero, ir.Constant(_WIDE, [1.0] * LANES)
        for first in range(len(values) - kept):
            above, below = builder.fsub(values[first + kept], centre), builder.fsub(centre, values[first])
            start = builder.fadd(start, builder.select(builder.fcmp_ordered("<", above, below), ones, zero))
        total = zero
        for rank, value in enumerate(values):
            after = builder.fcmp_ordered(">=", ir.Constant(_WIDE, [float(rank)] * LANES), start)
            before = builder.fcmp_ordered("<", ir.Constant(_WIDE, [float(rank - kept)] * LANES), start)
            total = builder.fadd(total, builder.select(builder.and_(after, before), value, zero))
        return builder.fdiv(total, ir.Constant(_WIDE, [float(kept)] * LANES))

    def narrow(self, value: Any) -> Any:
        return value if self.scalar == _F64 else self.builder.fptrunc(value, self.vector)

    def _wide(self, value: Any, kind: Any = _WIDE) -> Any:
        return value if self.scalar == _F64 else self.builder.fpext(value, kind)
