"""Turns tasks and results into bytes. They travel only between a process and its own forks, never over a network."""

import io
import pickle
import sys
from collections.abc import Callable, Iterable
from functools import cache
from operator import attrgetter
from typing import Any

import torch
from torch import Tensor

from kuiper._base.memory.pieces import ALIGNMENT
from kuiper.learner.pool.memory import SharedMemory

_INLINE_BYTES = 1 << 12
_COPIED = frozenset({"builtins", "collections", "functools", "kuiper", "numpy", "pickle", "torch"})
"""The packages whose objects may be copied. A copy of the user's object would hide changes to it."""


class _Pickler(pickle.Pickler):
    """Gets a `reducer_override`. Unlike `persistent_id`, that is not called for numbers, strings and containers."""


class _Unpickler(pickle.Unpickler):
    resolve: Callable[[Any], Any]

    def find_class(self, module: str, name: str) -> Any:
        return self.resolve if module == __name__ else attrgetter(name)(sys.modules[module])


class Codec:
    """Pickles tasks. Objects that a worker has inherited travel as numbers, and large tensors in shared memory.

    A tensor keeps its strides and its alignment, on which the last bits of BLAS results can depend.

    Args:
        inherited: objects that are too large to copy, or cannot be pickled.
        inherited_types: those of more such objects, which are added when a task first refers to them.

    Attributes:
        inherited: all of them. Workers lack those that were added after the fork.
    """

    def __init__(self, memory: SharedMemory, inherited: Iterable[Any], inherited_types: tuple[type, ...]) -> None:
        self._memory, self._types = memory, inherited_types
        self.inherited = {id(each): each for each in inherited}

    def dumps(self, value: Any, shared: dict[Any, Tensor] | None = None) -> bytes:
        """Return the bytes of a value.

        Args:
            shared: receives the copies of large tensors, and must be kept until the workers have read them. Tasks that
                are given the same dict share those copies. None puts all tensors into the bytes.

        Raises:
            Exception: the value cannot be pickled.
        """
        described: dict[Any, Any] = {} if shared is None else shared

        def reference(each: Any) -> Any:
            if isinstance(each, self._types):
                self.inherited[id(each)] = each
            if id(each) in self.inherited:
                return Codec._resolved, (id(each),)
            if type(each) is Tensor:
                if id(each) not in described:
                    described[id(each)] = self._described(each, shared), each
                return Codec._resolved, described[id(each)][:1]
            if not _is_copied(type(each)):  # type: ignore[arg-type]
                raise TypeError(f"a {type(each).__name__} cannot be copied to another process")
            return NotImplemented

        pickler = _Pickler(stream := io.BytesIO(), pickle.HIGHEST_PROTOCOL)
        pickler.reducer_override = reference  # type: ignore[method-assign]
        pickler.dump(value)
        return stream.getvalue()

    def loads(self, data: bytes) -> Any:
        unpickler = _Unpickler(io.BytesIO(data))
        unpickler.resolve = self._resolved
        return unpickler.load()

    def _described(self, tensor: Tensor, shared: dict[Any, Tensor] | None) -> tuple[Any, ...]:
        shape, stride, padding = tuple(tensor.shape), tensor.stride(), tensor.data_ptr() % ALIGNMENT
        count = tensor.numel() and 1 + sum((size - 1) * step for size, step in zip(shape, stride, strict=True))
        place: int | bytearray | None = self._memory.offset_of(tensor) if shared is not None and count else None
        if place is None:
            values = tensor.detach().as_strided((count,), (1,)).view(torch.uint8)
            if shared is None or len(values) <= _INLINE_BYTES:
                place = bytearray(values.numpy().data)
            else:
                if (key := (tensor.data_ptr(), len(values))) not in shared:
                    shared[key] = self._memory.empty((padding + len(values),), torch.uint8)[padding:].copy_(values)
                    shared[key, "original"] = tensor  # No other tensor may get its address meanwhile.
                place = self._memory.offset_of(shared[key])
        return place, str(tensor.dtype).removeprefix("torch."), shape, stride, count, padding

    def _resolved(self, reference: Any) -> Any:
        if isinstance(reference, int):
            return self.inherited[reference]
        place, name, shape, stride, count, padding = reference
        dtype = getattr(torch, name)
        if isinstance(place, int):
            return self._memory.at(place, count, dtype).as_strided(shape, stride)
        values = torch.empty(padding + len(place), dtype=torch.uint8)[padding:]
        values.numpy().data[:] = place
        return values.view(dtype).as_strided(shape, stride) if count else torch.empty(shape, dtype=dtype)


@cache
def _is_copied(kind: type) -> bool:
    return issubclass(kind, type) or kind.__module__.partition(".")[0] in _COPIED
