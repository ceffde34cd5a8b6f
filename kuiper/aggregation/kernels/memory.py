"""Temporary arrays of compiled kernels; NumPy's functions for it would take Numba longer to compile than a kernel."""

from typing import Any

from llvmlite import ir
from numba import types
from numba.core import cgutils
from numba.core.typing.npydecl import parse_dtype
from numba.extending import intrinsic
from numba.np.arrayobj import populate_array

_CACHE_LINE = 64  # bytes


@intrinsic
def zeros(typing: Any, shape: Any, dtype: Any) -> Any:
    """Return np.zeros(shape, dtype), aligned to a cache line; the shape is a tuple of int64."""
    array = types.Array(parse_dtype(dtype), len(shape), "C")

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        lengths, size = cgutils.unpack_tuple(builder, arguments[0], len(shape)), array.dtype.bitwidth // 8
        strides = [ir.Constant(lengths[0].type, size)]
        for length in reversed(lengths):
            strides.insert(0, builder.mul(length, strides[0]))
        memory = context.nrt.meminfo_alloc_aligned(builder, strides[0], _CACHE_LINE)
        data = context.nrt.meminfo_data(builder, memory)
        cgutils.memset(builder, data, strides[0], 0)
        result = context.make_array(array)(context, builder)
        pointer = builder.bitcast(data, context.get_data_type(array.dtype).as_pointer())
        populate_array(result, pointer, lengths, strides[1:], size, memory)
        return result._getvalue()

    return array(shape, dtype), generate
