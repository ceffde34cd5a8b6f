"""Measure the resident memory of parts of a trial build."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kuiper._base.memory.allocator import trim


class MemoryMeter:
    """Peaks of the resident memory of this process.

    Attributes:
        peaks: bytes by which each measured block raised it; empty where the kernel does not tell.
    """

    def __init__(self) -> None:
        self.peaks: dict[str, int] = {}

    def resident(self) -> int:
        """Return the bytes in use, after the allocator has released free memory; 0 where the kernel does not tell."""
        gc.collect()
        trim()
        return _status("VmRSS")

    @contextmanager
    def peak(self, name: str) -> Iterator[None]:
        """Measure a `with` block."""
        before = self.resident()
        try:
            Path("/proc/self/clear_refs").write_text("5")  # resets VmHWM
        except OSError:
            before = 0
        yield
        if before:
            self.peaks[name] = max(0, _status("VmHWM") - before)


def _status(field: str) -> int:
    with suppress(OSError, IndexError):
        return 1024 * int(Path("/proc/self/status").read_text().split(f"{field}:")[1].split()[0])
    return 0
