"""The sign of life by which the agent tells a hung process from one that waits for it (`on_failure.hang`).

A process waits for others in its event loop, and computes by blocking that loop. So the loop touches a file whenever it
has a turn, and so does each change of phase within a step. A process that is suspended or stuck does neither.
"""

import asyncio
import json
import math
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kuiper.agent.protocol import PULSE_SECONDS


class Pulse:
    """Touches a file while the process makes progress or waits. The agent watches only while that file exists.

    Args:
        path: of the file; None if the agent does not watch.
        adapts: True if the limit follows the process: the file holds the longest time between two signs of life, and
            does not exist during a phase that has never been completed.
    """

    def __init__(self, path: Path | None, adapts: bool = False) -> None:
        self._path, self._adapts = path, adapts
        self._due = self._last = math.inf
        self._longest = 0.0
        self._completed: set[str] = set()
        self._new: set[str] = set()

    def start(self) -> None:
        """Begin once the process has started up; to be called in its event loop."""
        if self._path is not None:
            self._due = 0.0
            self._turn()

    def beat(self) -> None:
        """Note progress."""
        if self._path is None or self._due == math.inf:
            return
        now = time.monotonic()
        is_longest = now - self._last > self._longest
        self._longest, self._last = max(self._longest, now - self._last), now
        if (now >= self._due or is_longest) and not self._new:
            self._due = now + PULSE_SECONDS / 2
            with suppress(OSError):  # a full disk is reported with a file that matters
                self._path.write_text(json.dumps({"longest": self._longest}))

    def phase(self, name: str, is_over: bool) -> None:
        """Note the beginning or the end of a phase."""
        if self._path is None or not self._adapts or name in self._completed or self._due == math.inf:
            return
        if is_over:
            self._completed.add(name)
            self._new.discard(name)
        else:
            self._new.add(name)
            self._due = 0.0
            self._path.unlink(missing_ok=True)

    def stop(self) -> None:
        """End the watch."""
        self._due = math.inf
        if self._path is not None:
            self._path.unlink(missing_ok=True)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend the watch for a `with` block that blocks the event loop to wait for another process."""
        due = self._due
        self.stop()
        try:
            yield
        finally:
            self._due = due if due == math.inf else 0.0
            self.beat()

    def _turn(self) -> None:
        self.beat()
        asyncio.get_running_loop().call_later(PULSE_SECONDS / 2, self._turn)
