"""Measure the resident memory of parts of a trial build."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kuiper._base.memory.allocator import trim
from kuiper.agent.survey import memory_sizes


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
        return memory_sizes("/proc/self/status")["VmRSS"]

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
            self.peaks[name] = max(0, memory_sizes("/proc/self/status")["VmHWM"] - before)
