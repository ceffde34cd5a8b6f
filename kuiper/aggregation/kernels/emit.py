"""LLVM code that Numba cannot express: order statistics of columns in vector registers.

A column's n values meet in registers, LANES columns at a time, and go through a sorting network, so that the median of
a few rows costs what reading them costs. Each function here is emitted once for every (n, ranks), with the network
unrolled. A long network is cut into stages, each of which loops over a strip of columns in the first-level cache.

Dimension letters: n rows, d parameters.
"""

from collections.abc import Sequence
from typing import Any

from llvmlite import ir
from numba import types
from numba.core import cgutils
from numba.extending import intrinsic

from kuiper.aggregation.kernels.network import network, ranks
from kuiper.aggregation.kernels.vectors import VECTOR_BYTES, Array, fused, index, opaque, smaller, steps

LANES = VECTOR_BYTES // 4
"""Columns at a time: one register of float32."""
STAGE = 200
"""Compare-exchanges per stage. A longer loop does not fit the processor's cache of decoded instructions."""
STRIP_BYTES = 256
"""Bytes of each row that pass through one stage before the next stage begins."""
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
    columns: Any,
    bits: Any,
    n: Any,
    f: Any,
    what: Any,
    low: Any,
    high: Any,
) -> Any:
    """out[:columns] = a statistic of the values rows[chosen, :columns], for at least LANES columns.

    Args:
        rows, out: addresses of float32 or float64, of as many `bits`.
        stride: bytes from a row to the next.
        chosen: address of n int64.
        n, f, what, low, high: constants; `low` and `high` are the ranks whose midpoint is the median.

    Returns:
        0.0, or NaN where a value was not finite (and `out` means nothing).
    """
    signature = types.float64(rows, stride, chosen, out, columns, bits, n, f, what, low, high)
    constants = [literal.literal_value for literal in (n, f, what, low, high)]

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return _Emitter(builder, bits.literal_value, *arguments[:3]).run(arguments[3], arguments[4], *constants)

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


@intrinsic
def fetch(typing: Any, rows: Any, row: Any, column: Any) -> Any:
    """Prefetch rows[row, column], which need not exist."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        prefetch(builder, Array(context, builder, signature.args[0], arguments[0]).address(*arguments[1:]))
        return context.get_dummy_value()

    return types.void(rows, types.int64, types.int64), generate


def prefetch(builder: Any, address: Any) -> None:
    """Prefetch an address into the second-level cache: there are more rows than a processor prefetches by itself."""
    kind = ir.FunctionType(ir.VoidType(), [_BYTES, _I32, _I32, _I32])
    function = cgutils.get_or_insert_function(builder.module, kind, "llvm.prefetch.p0")
    constants = [ir.Constant(_I32, value) for value in (0, 2, 1)]
    builder.call(function, [builder.inttoptr(address, _BYTES), *constants])


class _Emitter:
    """Vectors of LANES floating-point values of 32 or 64 bits, from the rows `chosen` of the matrix at `rows`."""

    def __init__(self, builder: Any, bits: int, rows: Any, stride: Any, chosen: Any) -> None:
        self.builder = builder
        self.scalar = _F64 if bits == 64 else ir.FloatType()
        self.vector = ir.VectorType(self.scalar, LANES)
        self.bytes = bits // 8
        self.rows, self.stride, self.chosen = rows, stride, builder.inttoptr(chosen, _I64.as_pointer())
        self.zero = ir.Constant(self.vector, [0.0] * LANES)
        self.bad = cgutils.alloca_once_value(builder, self.zero)

    def run(self, out: Any, columns: Any, n: int, f: int, what: int, low: int, high: int) -> Any:
        """Emit the loops over all columns; return 0.0, or NaN where a value was not finite."""
        builder = self.builder
        lowest, highest = ranks(n, f, what, low, high)
        exchanges, wanted = network(n, lowest, highest), range(lowest, highest + 1)
        starts = range(0, max(len(exchanges), 1), STAGE)
        width = max(LANES, STRIP_BYTES // self.bytes)
        strip = cgutils.alloca_once(builder, self.vector, size=n * width // LANES)
        strip.align = 64
        with steps(builder, columns, width) as begin:
            for stage, start in enumerate(starts):
                earlier = {row for pair in exchanges[:start] for row in pair}
                later = {row for pair in exchanges[start + STAGE :] for row in pair} | set(wanted)
                with steps(builder, smaller(builder, builder.sub(columns, begin), index(width)), LANES) as k:
                    first = smaller(builder, builder.add(begin, k), builder.sub(columns, index(LANES)))
                    offset = builder.mul(first, index(self.bytes))
                    slots = builder.gep(strip, [builder.mul(builder.udiv(k, index(LANES)), index(n))])
                    for row in range(stage, n, len(starts)):  # each stage fetches its share of the next strip
                        prefetch(builder, self.address(row, builder.add(offset, index(STRIP_BYTES))))
                    values = _Values(self, offset, slots, earlier)
                    self.exchange(values, exchanges[start : start + STAGE], set() if start == starts[-1] else later)
                    if start == starts[-1]:
                        result = self.statistic(values, n, f, what, low, high)
                        pointer = builder.inttoptr(builder.add(out, offset), self.vector.as_pointer())
                        builder.store(result, pointer, align=self.bytes)
        return self.total(builder.load(self.bad))

    def address(self, row: int, offset: Any) -> Any:
        """Return the address of a byte of a chosen row."""
        builder = self.builder
        start = builder.mul(self.stride, builder.load(builder.gep(self.chosen, [index(row)])))
        return builder.add(builder.add(self.rows, offset), start)

    def load(self, row: int, offset: Any) -> Any:
        """Load a vector x of a chosen row, and add 0 x to `bad`: NaN where a value is not finite."""
        builder = self.builder
        value = builder.load(builder.inttoptr(self.address(row, offset), self.vector.as_pointer()), align=self.bytes)
        builder.store(fused(builder, builder.load(self.bad), value, self.zero), self.bad)
        return value

    def exchange(self, values: _Values, exchanges: Sequence[tuple[int, int]], kept: set[int]) -> None:
        """Emit compare-exchanges; each of the values `kept` goes to the strip after its last one."""
        builder, last = self.builder, {row: turn for turn, pair in enumerate(exchanges) for row in pair}
        slots = opaque(builder, values.slots)  # else LLVM makes masked stores of them, which are slow
        for turn, (i, j) in enumerate(exchanges):
            x, y = values[i], values[j]
            less = builder.fcmp_ordered("<", x, y)
            values[i], values[j] = builder.select(less, x, y), builder.select(less, y, x)
            for row in (i, j):
                if last[row] == turn and row in kept:
                    builder.store(values[row], builder.gep(slots, [index(row)]))

    def total(self, value: Any) -> Any:
        """The sum of a vector's lanes, float64."""
        total = ir.Constant(_F64, 0.0)
        for lane in range(LANES):
            one = self.builder.extract_element(value, ir.Constant(_I32, lane))
            total = self.builder.fadd(total, self._wide(one, _F64))
        return total

    def statistic(self, values: _Values, n: int, f: int, what: int, low: int, high: int) -> Any:
        if what == MEDIAN and low == high:
            return values[low]
        if what in (TRIMMED, PHOCAS):
            centre = self.mean([values[rank] for rank in range(f, n - f)])
        else:
            centre = self.midpoint(values[low], values[high])
        if what in (MEAMED, PHOCAS):
            centre = self.nearest([self._wide(values[rank]) for rank in range(n)], n - f, centre)
        return self.narrow(centre)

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
            if rank < len(values) - kept:
                after = builder.fcmp_ordered(">=", ir.Constant(_WIDE, [float(rank)] * LANES), start)
                value = builder.select(after, value, zero)
            if rank >= kept:
                before = builder.fcmp_ordered("<", ir.Constant(_WIDE, [float(rank - kept)] * LANES), start)
                value = builder.select(before, value, zero)
            total = builder.fadd(total, value)
        return builder.fdiv(total, ir.Constant(_WIDE, [float(kept)] * LANES))

    def narrow(self, value: Any) -> Any:
        return value if self.scalar == _F64 else self.builder.fptrunc(value, self.vector)

    def _wide(self, value: Any, kind: Any = _WIDE) -> Any:
        return value if self.scalar == _F64 else self.builder.fpext(value, kind)


class _Values(dict[int, Any]):
    """The vectors of one stage by their position in the network; each is loaded when it is first needed.

    Args:
        offset: bytes from the start of a row to these columns.
        slots: address of these columns' n vectors in the strip.
        earlier: positions that earlier stages have left in the strip; the others are still in the rows.
    """

    def __init__(self, emitter: _Emitter, offset: Any, slots: Any, earlier: set[int]) -> None:
        self.emitter, self.offset, self.slots, self.earlier = emitter, offset, slots, earlier

    def __missing__(self, row: int) -> Any:
        builder = self.emitter.builder
        if row in self.earlier:
            self[row] = builder.load(builder.gep(self.slots, [index(row)]))
        else:
            self[row] = self.emitter.load(row, self.offset)
        return self[row]
