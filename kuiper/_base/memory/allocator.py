"""Let glibc reuse the large activations of an evaluation, instead of mapping and zeroing new pages for each."""

from __future__ import annotations

import ctypes
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

_M_MMAP_THRESHOLD = -3
_LARGEST = 128 << 20
"""Half of the free memory that a job's processes keep (`KEEP_MEMORY`). Larger blocks would be given back anyway."""


@contextmanager
def reusing_large_blocks() -> Iterator[None]:
    """Take larger blocks from the heap within a `with` block.

    This does nothing unless the process began with a fixed threshold, because glibc's adaptive one cannot be restored.
    """
    usual = _fixed_threshold()
    if usual is None or usual >= _LARGEST:
        yield
        return
    mallopt = ctypes.CDLL(None).mallopt
    mallopt(_M_MMAP_THRESHOLD, _LARGEST)
    try:
        yield
    finally:
        mallopt(_M_MMAP_THRESHOLD, usual)


def release_free_memory() -> None:
    """Return the free parts of the heap to the system."""
    with suppress(OSError, AttributeError):  # only glibc has it
        ctypes.CDLL(None).malloc_trim(0)


@cache
def _fixed_threshold() -> int | None:
    """Return the threshold that glibc read at the start. `os.environ` may have changed since."""
    with suppress(OSError):
        found = re.search(rb"(?:^|\0)MALLOC_MMAP_THRESHOLD_=(\d+)\0", Path("/proc/self/environ").read_bytes())
        if found and hasattr(ctypes.CDLL(None), "mallopt"):
            return int(found[1])
    return None
