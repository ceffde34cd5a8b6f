"""Hints to glibc and Linux about large blocks of memory."""

import ctypes
import mmap
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from torch import Tensor

_LIBC = ctypes.CDLL(None)
_M_MMAP_THRESHOLD = -3
_LARGEST = 128 << 20
"""Half of the free memory that a job's processes keep (`KEEP_MEMORY`). Larger blocks would be given back anyway."""


def advise(vector: Tensor, advice: str) -> None:
    """Call `madvise` on the pages that lie wholly within a CPU vector, if the system has the advice of this name."""
    skipped = -vector.data_ptr() % mmap.PAGESIZE
    size = (vector.nbytes - skipped) // mmap.PAGESIZE * mmap.PAGESIZE
    if size > 0 and hasattr(mmap, advice):
        _LIBC.madvise(ctypes.c_void_p(vector.data_ptr() + skipped), ctypes.c_size_t(size), getattr(mmap, advice))


def trim() -> None:
    """Return the free memory of the heap to the system."""
    if hasattr(_LIBC, "malloc_trim"):
        _LIBC.malloc_trim(0)


@contextmanager
def reusing_large_blocks() -> Iterator[None]:
    """Take larger blocks from the heap within a `with` block.

    This does nothing unless the process began with a fixed threshold, because glibc's adaptive one cannot be restored.
    """
    usual = _fixed_threshold()
    if usual is None or usual >= _LARGEST:
        yield
        return
    _LIBC.mallopt(_M_MMAP_THRESHOLD, _LARGEST)
    try:
        yield
    finally:
        _LIBC.mallopt(_M_MMAP_THRESHOLD, usual)


@cache
def _fixed_threshold() -> int | None:
    """Return the threshold that glibc read at the start. `os.environ` may have changed since."""
    with suppress(OSError):
        found = re.search(rb"(?:^|\0)MALLOC_MMAP_THRESHOLD_=(\d+)\0", Path("/proc/self/environ").read_bytes())
        if found and hasattr(_LIBC, "mallopt"):
            return int(found[1])
    return None
