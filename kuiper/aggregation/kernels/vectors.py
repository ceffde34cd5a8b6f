"""Pieces of LLVM code that kernels share: loops, vectors of the processor's width, entries of arrays.

Left to itself LLVM takes vectors of half the width that AVX-512 has.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from typing import Any

import llvmlite.binding as llvm
from llvmlite import ir
from numba.core import cgutils

VECTOR_BYTES = 64 if llvm.get_host_cpu_features().get("avx512f") else 32
LANES = VECTOR_BYTES // 8
"""Values of float64 in a register."""
_I32, _I64, _F64 = ir.IntType(32), ir.IntType(64), ir.DoubleType()
_FUSED = ("contract",)


def index(value: int) -> Any:
    """A constant int64."""
    return ir.Constant(_I64, value)


@contextmanager
def steps(builder: Any, stop: Any, step: int) -> Iterator[Any]:
    """A loop over range(0, stop, step)."""
    with cgutils.for_range_slice(builder, index(0), stop, index(step)) as (counter, _):
        yield counter


def opaque(builder: Any, value: Any) -> Any:
    """An integer or a pointer, passed through empty assembly so that the optimizer knows nothing about it."""
    return builder.asm(ir.FunctionType(value.type, [value.type]), "", "=r,0", [value], side_effect=True)


def smaller(builder: Any, a: Any, b: Any) -> Any:
    """The minimum of two int64."""
    return builder.select(builder.icmp_signed("<", a, b), a, b)


def fused(builder: Any, total: Any, x: Any, y: Any) -> Any:
    """total + x y, rounded once where the machine can."""
    return builder.fadd(total, builder.fmul(x, y, flags=_FUSED), flags=_FUSED)


def some_lanes(builder: Any, vector: Any, first: int, count: int) -> Any:
    """vector[first : first + count]."""
    chosen = ir.Constant(ir.VectorType(_I32, count), list(range(first, first + count)))
    return builder.shuffle_vector(vector, vector, chosen)


def total(builder: Any, vector: Any) -> Any:
    """Sum of a vector's lanes: one half is added to the other until a single lane is left."""
    while half := vector.type.count // 2:
        vector = builder.fadd(some_lanes(builder, vector, 0, half), some_lanes(builder, vector, half, half))
    return builder.extract_element(vector, ir.Constant(_I32, 0))


def spread(builder: Any, value: Any, lanes: int = LANES) -> Any:
    """A vector of one value."""
    one = builder.insert_element(
        ir.Constant(ir.VectorType(value.type, lanes), ir.Undefined), value, ir.Constant(_I32, 0)
    )
    return builder.shuffle_vector(one, one, ir.Constant(ir.VectorType(_I32, lanes), [0] * lanes))


class Array:
    """An array of one or two dimensions; vectors of it need unit stride along the last."""

    def __init__(self, context: Any, builder: Any, kind: Any, value: Any) -> None:
        array = context.make_array(kind)(context, builder, value)
        self.builder, self.data = builder, builder.bitcast(array.data, ir.IntType(8).as_pointer())
        self.strides, self.size = cgutils.unpack_tuple(builder, array.strides), array.nitems
        self.scalar = context.get_value_type(kind.dtype)
        self.bytes = kind.dtype.bitwidth // 8
        if kind.layout == "C":  # as a constant it takes no register
            self.strides[-1] = index(self.bytes)

    def at(self, *indices: Any) -> Any:
        """Pointer to an entry; a row of None for an array of one dimension."""
        pointer = self.data
        for one, stride in zip([one for one in indices if one is not None], self.strides, strict=True):
            pointer = self.builder.gep(pointer, [self.builder.mul(one, stride)])
        return self.builder.bitcast(pointer, self.scalar.as_pointer())

    def starting_at(self, row: Any, column: Any) -> Array:
        """Return the part of a row from a column on. Constant indices into it need no registers of their own."""
        part = copy(self)
        part.data, part.strides = self.builder.bitcast(self.at(row, column), self.data.type), self.strides[-1:]
        return part

    def address(self, *indices: Any) -> Any:
        """The same as an int64."""
        return self.builder.ptrtoint(self.at(*indices), _I64)

    def load(self, row: Any, column: Any, lanes: int) -> Any:
        """Load `lanes` entries."""
        pointer = self.builder.bitcast(self.at(row, column), ir.VectorType(self.scalar, lanes).as_pointer())
        return self.builder.load(pointer, align=self.bytes)

    def vector(self, row: Any, column: Any, lanes: int) -> Any:
        """Load `lanes` entries as float64."""
        value = self.load(row, column, lanes)
        return value if self.scalar == _F64 else self.builder.fpext(value, ir.VectorType(_F64, lanes))

    def store(self, value: Any, row: Any, column: Any) -> None:
        """Store a vector of the array's dtype."""
        pointer = self.builder.bitcast(self.at(row, column), value.type.as_pointer())
        self.builder.store(value, pointer, align=self.bytes)
