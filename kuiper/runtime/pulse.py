"""The sign of life by which the agent tells a hung process from one that waits for it (`on_failure.hang`).

A process waits for others in its event loop, and computes by blocking that loop. So the loop touches a file whenever it
has a turn, and so does each change of phase within a step. A process that is suspended or stuck does neither.
"""

from __future__ import annotations

import asyncio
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
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._due = math.inf

    def start(self) -> None:
        """Begin once the process has started up; to be called in its event loop."""
        if self._path is not None:
            self._due = 0.0
            self._turn()

    def beat(self) -> None:
        """Note progress."""
        if self._path is not None and (now := time.monotonic()) >= self._due:
            self._due = now + PULSE_SECONDS / 2
            with suppress(OSError):  # a full disk is reported with a file that matters
                self._path.touch()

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
