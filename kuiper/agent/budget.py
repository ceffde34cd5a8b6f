"""The restarts of a job with `recover`: a number in a row, with growing pauses, until the job gets further."""

from __future__ import annotations

from . import timeouts
from .files import read
from .look import progress_of
from .protocol import FOLLOWS, Failures, Order


class Budget:
    """Counts the failures of one process.

    Every rollback restarts rank 0, so its count is that of the job, and a new checkpoint resets it. Any other process
    may have no checkpoints. It counts its own failures since it has last trained, which rank 0 may not have seen.
    """

    def __init__(self, folder: str, order: Order) -> None:
        self._folder, self._order = folder, order
        self.failures: Failures = order["failures"]

    def spend(self, code: int | None, has_trained: bool) -> bool:
        """Count an attempt that has failed with an exit code. Return False if no restart is left."""
        name = self._order["process"].partition("+")[0]  # without the number of moves
        checkpoint = max(progress_of(self._folder) or 0, self.failures["checkpoint"])
        is_further = checkpoint > self.failures["checkpoint"] or (name != "ps" and has_trained)
        blamed = [] if is_further else list(self.failures["blamed"])
        if code != FOLLOWS:
            blamed.append((read(self._folder, "error.json") or {}).get("peers") or [name])
        self.failures = {"checkpoint": checkpoint, "blamed": blamed}
        return len(blamed) <= self._order["retry"]

    @property
    def pause(self) -> float:
        """Seconds before the next attempt. The other processes wait only for `join_timeout`."""
        longest = max(timeouts.restart_pause(), self._order.get("join_timeout", 600) / 4)
        return min(timeouts.restart_pause(len(self.failures["blamed"])), longest)
