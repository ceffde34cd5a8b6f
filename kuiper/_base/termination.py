"""SIGTERM from any thread to the main thread."""

import signal
import threading
import time

_INTERVAL = 0.1


class TerminationRequest:
    """Sends SIGTERM to the main thread until its handler calls `withdraw`.

    One signal is not enough. If it arrives after the main thread has released the GIL for a blocking call, but before
    that call has begun, Python runs the handler only when the call returns.
    """

    def __init__(self) -> None:
        self._lock, self._is_open = threading.RLock(), False

    def send(self) -> None:
        self._is_open = True
        if self._signal():
            threading.Thread(target=self._repeat, daemon=True).start()

    def withdraw(self) -> None:
        """Send no further signal. It has to be called before the handler is removed."""
        with self._lock:
            self._is_open = False

    def _signal(self) -> bool:
        """Send the signal unless the request has been withdrawn. Return True if it is still open."""
        with self._lock:
            if self._is_open:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
            return self._is_open

    def _repeat(self) -> None:
        time.sleep(_INTERVAL)
        while self._signal():
            time.sleep(_INTERVAL)
