"""Tell the agent the peak of PyTorch's allocator, and when the job has trained and evaluated (see agent/meter.py)."""

import math
import os
import time

from kuiper.agent.protocol import ALLOCATOR
from kuiper.work.startup.sitecustomize import allocator_peak, log_allocator

_SECONDS = 1.0
"""The shortest time between two looks at the allocator."""


class AllocatorLog:
    """The reports of one process. Without an agent, it writes nothing."""

    def __init__(self) -> None:
        self._path = os.environ.get(ALLOCATOR, "")
        self._missing = {"step", "evaluation"}
        self._due, self._written = -math.inf, (0, False)

    def note(self, event: str) -> None:
        """Note that a step or an evaluation is over."""
        if event in self._missing or time.monotonic() > self._due:
            self._missing.discard(event)
            self.write()

    def write(self) -> None:
        """Add a line if anything has changed."""
        self._due = time.monotonic() + _SECONDS
        if self._path and (state := (allocator_peak(), not self._missing)) != self._written:
            self._written = state
            log_allocator(self._path, *state)
