"""Limited logging of warnings that others can provoke as often as they like."""

import logging
import threading
import time

BURST, PAUSE = 20, 10.0
"""Lines that may be logged at once, and the seconds after which one more may."""


class RateLimitedLog:
    """Warnings of one kind: some are logged, the rest are counted."""

    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self._left = float(BURST)
        self._at = time.monotonic()
        self._kept = 0
        self._lock = threading.Lock()

    def warning(self, message: str, *values: object, level: int = logging.WARNING) -> None:
        """Log a warning, or count it; the next logged line gives the number of those that were counted."""
        with self._lock:
            now = time.monotonic()
            self._left, self._at = min(BURST, self._left + (now - self._at) / PAUSE), now
            if self._left < 1:
                self._kept += 1
                return
            self._left -= 1
            kept, self._kept = self._kept, 0
        if kept:
            message, values = f"{message} (and %d like it before)", (*values, kept)
        self._log.log(level, message, *values)

    def close(self) -> None:
        """Log the number of warnings that were counted since the last line."""
        with self._lock:
            kept, self._kept = self._kept, 0
        if kept:
            self._log.warning("%d more like the last one", kept)
