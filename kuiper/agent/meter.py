"""Measure the memory of a process and its children, on the host and on its GPU. Sizes are in MiB."""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import time
from contextlib import suppress

from .cards import PROCESS_QUERY, key_of, memory_by_card
from .files import read, remove, tail, write
from .folders import markers_of
from .processes import default_signals, descendants
from .protocol import ALLOCATOR_LOG, MEMORY, MemoryRecord, Order
from .survey import memory_sizes, smi

CONTEXT = 768
"""The memory that a CUDA context is assumed to take, where the driver does not list the process."""
SHORTEST, LONGEST, SHARE = 0.5, 5.0, 0.1
"""The time between two measurements is this share of the age of the process, within these bounds."""


def largest_resident(who: int) -> int:
    """Return the peak of resident memory that `resource.getrusage` reports."""
    return resource.getrusage(who).ru_maxrss >> (20 if sys.platform == "darwin" else 10)


class Meter:
    """Keeps memory.json of a process up to date, over all of its attempts.

    Attributes:
        record: the content of that file.
        host_now: the host's memory that the process had at the last measurement.
    """

    def __init__(self, folder: str, order: Order) -> None:
        self._folder, self._key = folder, key_of(markers_of(order))
        is_hidden = {**os.environ, **(order.get("env") or {})}.get("CUDA_VISIBLE_DEVICES") == ""
        self._smi = None if is_hidden else smi()
        self._written = read(folder, MEMORY) or {}
        self.record: MemoryRecord = {
            "key": order["memory"]["key"] if "memory" in order else "",
            "host": self._written.get("host", 0),
            "gpu": self._written.get("gpu"),
            "is_settled": self._written.get("is_settled", False),
            "has_shared": self._written.get("has_shared", False),
        }
        self.host_now = self._mapped = self._listed = 0
        self._query: subprocess.Popen[bytes] | None = None

    def begin(self) -> None:
        """Prepare for an attempt."""
        remove(self._folder, ALLOCATOR_LOG)
        self._began = time.monotonic()
        self._due = self._began + SHORTEST
        self._answer, self._has_trained = b"", False

    def update(self, pid: int) -> None:
        """Measure if that is due. This never waits for nvidia-smi, whose answer a later call reads."""
        now = time.monotonic()
        if self._query is None:
            if now < self._due:
                return
            self._due = now + min(max(SHORTEST, SHARE * (now - self._began)), LONGEST)
            self._has_trained = self._read_allocator()[1]  # first, so that the measurement includes that training
            self._measure_host([pid, *(who["pid"] for who in descendants(pid))])
            self._ask_driver()
        if self._query is None or self._read_driver(self._query):
            self._save(self._has_trained)

    def end(self, has_succeeded: bool) -> None:
        """Complete the record of an attempt whose processes have all been reaped."""
        if self._query and self._query.stdout:
            self._query.stdout.close()
        self._query, self.host_now = None, 0
        self.record["host"] = max(self.record["host"], largest_resident(resource.RUSAGE_CHILDREN) - self._mapped)
        self._save(has_succeeded)
        with suppress(OSError):
            remove(self._folder, ALLOCATOR_LOG)

    def _measure_host(self, pids: list[int]) -> None:
        """Leave out mapped files, which the kernel can drop. Pages that several processes share count once."""
        statuses = [memory_sizes("/proc/%d/status" % pid) for pid in pids]
        shares = [memory_sizes("/proc/%d/smaps_rollup" % pid) for pid in pids] if pids[1:] else []
        together = sum(each["Pss_Anon"] + each["Pss_Shmem"] for each in shares)
        self.host_now = max(together, *(each["VmRSS"] - each["RssFile"] for each in statuses)) >> 20
        self._mapped = max(self._mapped, *(each["RssFile"] >> 20 for each in statuses))
        largest = max(each["VmHWM"] >> 20 for each in statuses)
        self.record["host"] = max(self.record["host"], self.host_now, largest - self._mapped)

    def _ask_driver(self) -> None:
        if not self._smi:
            return
        with suppress(OSError):
            self._query = subprocess.Popen(
                [self._smi, *PROCESS_QUERY], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL, preexec_fn=default_signals,
            )  # fmt: skip
            self._query.returncode = 0  # The agent reaps all of its children itself.

    def _read_driver(self, query: subprocess.Popen[bytes]) -> bool:
        """Read what nvidia-smi has printed, and return True once that is complete."""
        assert query.stdout is not None
        os.set_blocking(query.stdout.fileno(), False)
        try:
            while data := os.read(query.stdout.fileno(), 1 << 16):
                self._answer += data
        except BlockingIOError:
            return False
        query.stdout.close()
        used = memory_by_card(self._answer.decode(errors="replace"), self._key)
        self._listed = max([self._listed, *used.values()])
        self._query, self._answer = None, b""
        return True

    def _read_allocator(self) -> tuple[list[int], bool]:
        """Return the peak of PyTorch's allocator in each process that has one, and True if the job has trained."""
        lines = [line.split() for line in tail(os.path.join(self._folder, ALLOCATOR_LOG)).split("\n")[:-1]]
        numbers = [[int(word) for word in line] for line in lines if len(line) == 3 and "".join(line).isdigit()]
        peaks = {pid: peak for pid, peak, _ in numbers if peak}
        return list(peaks.values()), any(has_trained for _, _, has_trained in numbers)

    def _save(self, is_settled: bool) -> None:
        allocated, _ = self._read_allocator()
        # The allocator also knows the peaks between two answers of the driver.
        gpu = max([self._listed, *allocated]) if self._listed else sum(CONTEXT + peak for peak in allocated)
        self.record["gpu"] = max(self.record["gpu"] or 0, gpu) or None
        self.record["is_settled"] |= is_settled
        if self.record != self._written:
            with suppress(OSError):  # A full disk must not end the job.
                write(os.path.join(self._folder, MEMORY), self.record, sync=False)
                self._written = dict(self.record)
