"""The agent's watch for a process that hangs; kuiper/runtime/pulse.py is the process's side."""

from __future__ import annotations

import os
import time

from .files import read
from .processes import suspended
from .protocol import PULSE_SECONDS


class HangWatch:
    """Measures for how long one attempt of a process has not touched its pulse file.

    The file does not exist while the process starts. Only the time for which it is suspended counts then.

    Args:
        limit: seconds of `on_failure.hang`, or the least ones under `recover`.
        factor: under `recover`, the limit is at least so many times the seconds that the pulse file holds.

    Attributes:
        has_trained: True once the file has been seen.
    """

    def __init__(self, path: str, pid: int, limit: float, factor: float = 0.0) -> None:
        self._path, self._pid, self._limit, self._factor = path, pid, limit, factor
        self.has_trained = False
        self._touched: int | None = None
        self._idle, self._looked = 0.0, time.monotonic()

    def verdict(self) -> str:
        """Look at the process, several times a second. Return why it counts as hung; "" if it does not."""
        before, self._looked = self._looked, time.monotonic()
        self._idle += min(self._looked - before, PULSE_SECONDS)  # a scheduler may have suspended the agent too
        try:
            touched: int | None = os.stat(self._path).st_mtime_ns
        except OSError:
            touched = None
        if touched != self._touched or (touched is None and not suspended(self._pid)):
            self._touched, self._idle = touched, 0.0
        self.has_trained |= touched is not None
        if self._factor and self._idle > self._limit:
            longest = (read(self._path) or {}).get("longest", 0)
            self._limit = max(self._limit, round(self._factor * longest))
        if self._idle <= self._limit + PULSE_SECONDS:
            return ""
        how = "suspension" if suspended(self._pid) else "no progress"
        return "%s for %g s (%s)" % (how, self._limit, "recover" if self._factor else "on_failure.hang")
