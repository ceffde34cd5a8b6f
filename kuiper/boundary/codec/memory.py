"""Stores the memory of tensors so that views of the same values are views again after loading."""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import torch
from torch import Tensor

_ALIGNMENT = 16


def as_tensor(array: Tensor | np.ndarray) -> Tensor:
    """Return a detached tensor on the same memory, or a copy of an array that PyTorch cannot view."""
    if isinstance(array, Tensor):
        return array.detach().resolve_conj().resolve_neg()
    can_view = array.flags.writeable and all(step >= 0 and step % array.itemsize == 0 for step in array.strides)
    return torch.from_numpy(array if can_view else array.copy())


def _length(tensor: Tensor) -> int:
    """Return the number of elements between the first and the last one of a tensor, including the gaps."""
    if tensor.is_contiguous():
        return tensor.numel()
    return 1 + sum((size - 1) * step for size, step in zip(tensor.shape, tensor.stride(), strict=True))


def _end(tensor: Tensor) -> int:
    return tensor.data_ptr() + _length(tensor) * tensor.itemsize


def _flat(tensor: Tensor) -> Tensor:
    return tensor.as_strided((_length(tensor),), (1,))


def view_of(block: Tensor, offset: int, dtype: torch.dtype, shape: Sequence[int], stride: Sequence[int]) -> Tensor:
    """Return a tensor that begins `offset` bytes after the first element of another."""
    if block.dtype is not dtype:
        raw = _flat(block).view(torch.uint8)[offset:]
        block, offset = raw[: len(raw) - len(raw) % dtype.itemsize].view(dtype), 0
    return block.as_strided(shape, stride, block.storage_offset() + offset // dtype.itemsize).data


class Addresses:
    """Finds the one among some named tensors and arrays whose memory contains a view."""

    def __init__(self, arrays: Mapping[Any, Tensor | np.ndarray]) -> None:
        spans = []
        for name, array in arrays.items():
            with suppress(RuntimeError, TypeError, ValueError):  # It is sparse or lazy, or does not hold numbers.
                if isinstance(array, Tensor):
                    spans.append((array.data_ptr(), _end(array), name))
                elif array.flags.writeable and array.flags.forc:
                    spans.append((array.ctypes.data, _end(as_tensor(array)), name))
        self._spans: list[tuple[int, int, Any]] = []
        for span in sorted(spans, key=lambda span: (span[0], -span[1])):
            if not self._spans or span[1] > self._spans[-1][1]:
                self._spans.append(span)

    def find(self, view: Tensor) -> tuple[Any, int] | None:
        """Return that name, and the view's offset in bytes."""
        index = bisect_right(self._spans, view.data_ptr(), key=lambda span: span[0])
        if not (index and view.numel()):
            return None
        start, end, name = self._spans[index - 1]
        return (name, view.data_ptr() - start) if _end(view) <= end else None


def pack(tensors: Sequence[Tensor]) -> tuple[list[Tensor], list[Any]]:
    """Return flat blocks of memory, and the block, offset and stride of each tensor. Blocks may be views."""
    groups: list[list[int]] = []
    end = 0
    for index in sorted(range(len(tensors)), key=lambda index: tensors[index].data_ptr()):
        if not tensors[index].numel():
            groups.insert(0, [index])
            continue
        if tensors[index].data_ptr() >= end:
            groups.append([])
        groups[-1].append(index)
        end = max(end, _end(tensors[index]))
    blocks: list[Tensor] = []
    places: list[Any] = [None] * len(tensors)
    for group in sorted(groups, key=min):  # The result must not depend on addresses.
        first = tensors[group[0]]
        if len(group) == 1:
            first = first.contiguous() if _length(first) > first.numel() else first
            places[group[0]] = len(blocks), 0, first.stride()
            blocks.append(_flat(first))
            continue
        start = first.data_ptr() - first.data_ptr() % _ALIGNMENT
        block = first.new_zeros(max(_end(tensors[index]) for index in group) - start, dtype=torch.uint8)
        for index in group:
            offset, raw = tensors[index].data_ptr() - start, _flat(tensors[index]).view(torch.uint8)
            block[offset : offset + len(raw)] = raw
            places[index] = len(blocks), offset, tensors[index].stride()
        blocks.append(block)
    return blocks, places
