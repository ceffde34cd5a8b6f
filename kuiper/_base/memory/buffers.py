"""Reuse the memory of large CPU tensors from step to step.

The system allocator returns large blocks to the kernel, and faulting them in again can cost more than the arithmetic
on them. A block is reused only after the last tensor that refers to it is gone, so callers need no rules of ownership.
"""

import math
import threading
import weakref
from collections import deque
from collections.abc import Sequence

import torch
from torch import Tensor

from kuiper._base.memory.allocator import advise
from kuiper._base.memory.pieces import ALIGNMENT, is_large

_free: deque[Tensor] = deque()
"""Blocks of bytes. Finalizers append to it from any thread, without the lock."""
_taking = threading.Lock()


def empty(shape: Sequence[int], like: Tensor, dtype: torch.dtype | None = None) -> Tensor:
    """Return `like.new_empty(shape, dtype=dtype)`, in recycled memory if its rows are large.

    If no free block has the size, all free blocks are released first. The cache therefore never adds to a peak that
    its own tensors cause.
    """
    dtype = dtype or like.dtype
    if not (like.is_cpu and is_large(shape[-1]) and all(shape)):
        return like.new_empty(tuple(shape), dtype=dtype)
    block = _take(math.prod(shape) * dtype.itemsize)
    lent = block.numpy()
    weakref.finalize(lent, _free.append, block).atexit = False
    return torch.from_numpy(lent).view(dtype).view(*shape)


def empty_like(tensor: Tensor, dtype: torch.dtype | None = None) -> Tensor:
    """Return an uninitialised contiguous tensor of the same shape, see `empty`."""
    return empty(tensor.shape, tensor, dtype)


def stack(vectors: Sequence[Tensor]) -> Tensor:
    """Return `torch.stack` of vectors (d,), see `empty`."""
    return torch.stack(list(vectors), out=empty((len(vectors), len(vectors[0])), vectors[0]))


def aligned_like(rows_kd: Tensor) -> Tensor:
    """Return an uninitialised matrix (k, d) whose rows are all aligned. There may be gaps between them."""
    (count, width), unit = rows_kd.shape, ALIGNMENT // rows_kd.itemsize
    return empty((count, width + -width % unit), rows_kd)[:, :width]


def release() -> None:
    """Return the free blocks to the system, before other large allocations such as those of an evaluation."""
    with _taking:
        _free.clear()


def _take(size: int) -> Tensor:
    with _taking:
        for _ in range(len(_free)):
            if len(block := _free.popleft()) == size:
                return block
            _free.append(block)
            del block
        _free.clear()
    block = torch.empty(size, dtype=torch.uint8)
    advise(block, "MADV_HUGEPAGE")  # The first write then takes a third of the time.
    return block
