"""A parallel loop over chunks of columns, on the OpenMP threads that torch computes with.

Torch's OpenMP threads keep their cores busy for milliseconds after each operation. Threads of our own would
compete with them for the cores, so compiled code runs on torch's.
"""

import ctypes
from typing import Any

import llvmlite.binding as llvm
import torch
from llvmlite import ir
from numba import types
from numba.core import cgutils, compiler
from numba.extending import intrinsic

OPTIONS = {"nogil": True, "error_model": "numpy", "no_cfunc_wrapper": True, "_nrt": False}
"""How kernels are compiled. Without `_nrt` references are not counted, which is less to compile, and nothing can be
allocated."""
INNER = {**OPTIONS, "no_cpython_wrapper": True}
"""Of functions that no Python calls."""
ALLOCATES = {**INNER, "_nrt": True}
_I32, _I64 = ir.IntType(32), ir.IntType(64)
_BYTES = ir.IntType(8).as_pointer()
_PARALLEL = "kuiper_openmp_parallel"
_parallel = getattr(ctypes.CDLL(torch._C.__file__), "GOMP_parallel", None)
HAS_OPENMP = _parallel is not None
"""True where torch's OpenMP library can be called; elsewhere several Python threads call `share` with 1 thread each."""
llvm.add_symbol(_PARALLEL, 1 if _parallel is None else ctypes.cast(_parallel, ctypes.c_void_p).value)


@intrinsic(prefer_literal=True)
def share(typing: Any, work: Any, arguments: Any, threads: Any, done: Any, cut: Any) -> Any:
    """Call work(chunk, start, stop, *arguments) for every chunk of a range; each free thread takes the next chunk.

    Args:
        work: a compiled function that returns nothing.
        arguments: a tuple; all threads see the same arrays.
        done: (2,) int64 zeros; counts the chunks that were begun, and those that failed for want of memory.
        cut: (chunks, start, stop, size, backwards): the range's ends, the size of all its chunks but the last, and 1 to
            begin with the last chunk.
    """
    signature = types.void(work, arguments, threads, done, cut)

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        counter = context.make_array(signature.args[3])(context, builder, values[3]).data
        packed = cgutils.pack_struct(builder, [values[1], counter, values[4]])
        pointer = builder.bitcast(cgutils.alloca_once_value(builder, packed), _BYTES)
        loop = _loop(context, builder, signature, packed.type)
        with builder.if_else(builder.icmp_signed(">", values[2], ir.Constant(_I64, 1))) as (several, one):
            with several:
                kind = ir.FunctionType(ir.VoidType(), [loop.type, _BYTES, _I32, _I32])
                parallel = cgutils.get_or_insert_function(builder.module, kind, _PARALLEL)
                builder.call(parallel, [loop, pointer, builder.trunc(values[2], _I32), ir.Constant(_I32, 0)])
            with one:
                builder.call(loop, [pointer])
        return context.get_dummy_value()

    return signature, generate


def _loop(context: Any, builder: Any, signature: Any, kind: Any) -> Any:
    """Make the function that each thread runs: void (struct of arguments, counter and cut)."""
    function, arguments = signature.args[0], signature.args[1].types
    call = types.void(*(types.int64,) * 3, *arguments)
    work = _within(context, function.dispatcher, call)
    name = builder.module.get_unique_name("kuiper_share")
    loop = ir.Function(builder.module, ir.FunctionType(ir.VoidType(), [_BYTES]), name)
    loop.linkage = "internal"
    inner = ir.IRBuilder(loop.append_basic_block("entry"))
    given, counter, cut = cgutils.unpack_tuple(inner, inner.load(inner.bitcast(loop.args[0], kind.as_pointer())), 3)
    chunks, first, last, size, backwards = cgutils.unpack_tuple(inner, cut, 5)
    head, body, end = (loop.append_basic_block(block) for block in ("head", "body", "end"))
    inner.branch(head)
    inner.position_at_end(head)
    chunk = inner.atomic_rmw("add", counter, ir.Constant(_I64, 1), "monotonic")
    inner.cbranch(inner.icmp_signed("<", chunk, chunks), body, end)
    inner.position_at_end(body)
    mirrored = inner.sub(inner.sub(chunks, ir.Constant(_I64, 1)), chunk)
    chunk = inner.select(inner.trunc(backwards, ir.IntType(1)), mirrored, chunk)
    start = inner.add(first, inner.mul(chunk, size))
    stop = inner.add(start, size)
    stop = inner.select(inner.icmp_signed("<", stop, last), stop, last)
    values = [chunk, start, stop, *cgutils.unpack_tuple(inner, given, len(arguments))]
    status, _ = context.call_internal_no_propagate(inner, work.fndesc, call, values)
    failures = inner.gep(counter, [ir.Constant(_I64, 1)])
    inner.atomic_rmw("add", failures, inner.zext(status.is_error, _I64), "monotonic")
    inner.branch(head)
    inner.position_at_end(end)
    inner.ret_void()
    return loop


def _within(context: Any, dispatcher: Any, call: Any) -> Any:
    """Compile a function into the library of its caller: on its own, LLVM would optimise its code twice."""
    flags = compiler.Flags()
    dispatcher.targetdescr.options.parse_as_flags(flags, dispatcher.targetoptions)
    flags.no_compile = True
    library = context.active_code_library
    return compiler.compile_internal(
        context.typing_context, context, library, dispatcher.py_func, call.args, call.return_type, flags, {}
    )
