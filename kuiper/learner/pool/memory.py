"""Memory that a process shares with its forks: blocks of one file without a name."""

import ctypes
import math
import mmap
import os
import resource
import weakref
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

import numpy as np
import torch
from torch import Tensor

_FIRST_BYTES = 1 << 26
_LARGE_BYTES = 1 << 20
_AMPLE_BYTES = 1 << 40
_MFD_CLOEXEC = 1


def memory_file(name: str) -> int:
    """Return the descriptor of a new file in memory. Conda's builds of Python lack `os.memfd_create`."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def sharing_obstacle() -> str:
    """Return why this process cannot have a `SharedMemory`, or ""."""
    try:
        os.close(memory_file("kuiper"))
    except AttributeError, OSError:
        return "this system has no `memfd_create` for shared memory"
    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    return "`ulimit -f` also limits shared memory" if 0 <= limit < _AMPLE_BYTES else ""


class SharedMemory:
    """Lends blocks to the parent's tensors, and takes each back when its last tensor is gone.

    Sizes are powers of two. The file is sparse, so only the pages that were written take memory.
    """

    def __init__(self) -> None:
        self.descriptor = memory_file("kuiper")
        self._maps: list[tuple[mmap.mmap, int]] = []  # each with its address; the last one is the longest
        self._free: defaultdict[int, list[int]] = defaultdict(list)  # offsets by size
        self._end = 0

    def empty(self, shape: Sequence[int], dtype: torch.dtype) -> Tensor:
        """Return an uninitialized tensor that begins at a page."""
        length = math.prod(shape) * dtype.itemsize
        size = max(mmap.PAGESIZE, 1 << length.bit_length())
        offset = self._free[size].pop() if self._free[size] else self._append(size)
        lent = np.frombuffer(self._map(offset + size), np.uint8, length, offset)
        weakref.finalize(lent, self._free[size].append, offset).atexit = False
        return torch.from_numpy(lent).view(dtype).view(*shape) if length else torch.empty(*shape, dtype=dtype)

    def offset_of(self, place: Tensor | int) -> int | None:
        """Return where a tensor or an address lies in the file; None if it lies elsewhere."""
        start = place if isinstance(place, int) else place.data_ptr()
        return next((start - address for whole, address in self._maps if 0 <= start - address < len(whole)), None)

    def at(self, offset: int, count: int, dtype: torch.dtype) -> Tensor:
        """Return the values (count,) at an offset."""
        return torch.frombuffer(self._map(offset + count * dtype.itemsize), dtype=dtype, count=count, offset=offset)

    def close(self) -> None:
        os.close(self.descriptor)

    def _append(self, size: int) -> int:
        """Add a block. Before a large one, the free blocks give their pages back, so that they add to no peak."""
        for other, offsets in self._free.items() if size >= _LARGE_BYTES else ():
            for offset in offsets:
                with suppress(AttributeError, OSError):  # Some sandboxes lack this, and keep the pages.
                    self._map(offset + other).madvise(mmap.MADV_REMOVE, offset, other)
        self._end += size
        if os.fstat(self.descriptor).st_size < self._end:
            os.ftruncate(self.descriptor, max(_FIRST_BYTES, 2 * self._end))
        return self._end - size

    def _map(self, end: int) -> mmap.mmap:
        if not self._maps or len(self._maps[-1][0]) < end:
            whole = mmap.mmap(self.descriptor, 0)
            self._maps.append((whole, np.frombuffer(whole, np.uint8).ctypes.data))
        return self._maps[-1][0]
