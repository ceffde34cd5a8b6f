"""Progress messages for long passes over a dataset."""

import logging
import time

log = logging.getLogger(__name__)
log.setLevel(logging.INFO)

INTERVAL = 5.0
"""Seconds before the first message, and between messages."""


class Progress:
    """Logs how far a pass has come. A short pass logs nothing.

    Args:
        activity: for example "indexing /data/train".
        total: number of samples, if known.
    """

    def __init__(self, activity: str, total: int | None = None) -> None:
        self.activity, self.total, self.done = activity, total, 0
        self._start = self._last = time.monotonic()

    def advance(self, count: int) -> None:
        """Count samples as done."""
        self.done += count
        now = time.monotonic()
        if now - self._last < INTERVAL or not self.done:
            return
        self._last = now
        text = f"{self.done:,} samples"
        if self.total:
            left = (now - self._start) * (self.total - self.done) / self.done
            text = f"{self.done:,} of {self.total:,} samples, about {left:.0f} s left"
        log.info("preparing data: %s: %s", self.activity, text)
