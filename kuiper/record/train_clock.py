"""`train_clock`: the job's clock without the time in which training stood still for an evaluation or a checkpoint."""

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager


class TrainClock:
    """Measures the pauses of one process. On rank 0, it also adds up the training time of the job.

    Args:
        virtual: True if the job's clock is virtual. Pauses take no time on it.
        seconds: the initial training time, or None in a process that does not record it.
    """

    def __init__(self, virtual: bool = False, seconds: float | None = None) -> None:
        self.virtual = virtual
        self.resume(0.0, seconds)
        self._lock = threading.Lock()  # the mesh's threads report on workers
        self._lap_start = self._paused = self._changed = 0.0
        self._open_pauses, self._workers_train = 0, False
        self._writes: list[tuple[set[int], float]] = []

    def resume(self, clock: float, seconds: float | None) -> None:
        """Continue from the two times of a recorded step."""
        self._clock, self._seconds = clock, seconds
        self.last_recorded = seconds

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Leave out the time of a `with` block. Blocks may overlap."""
        self._update(opened=1)
        try:
            yield
        finally:
            self._update(opened=-1)

    def set_workers_train(self, training: bool) -> None:
        """Note whether any worker is training without the server, whose pauses then do not hold up the job."""
        self._update()
        self._workers_train = training

    def add_write(self, nodes: Iterable[int], seconds: float) -> None:
        """Note that the process of some workers has written a checkpoint."""
        with self._lock:
            self._writes.append((set(nodes), seconds))

    def exclude_writes(self, awaited: Iterable[int]) -> None:
        """Leave out the longest checkpoint among the workers that this step has waited for."""
        with self._lock:
            waited = [seconds for nodes, seconds in self._writes if not nodes.isdisjoint(awaited)]
            self._paused += max(waited, default=0.0)
            self._writes.clear()

    def lap(self, clock: float) -> float:
        """Return the seconds on the job's clock since the last call, without the pauses of this process."""
        self._update()
        with self._lock:
            trained = clock - self._lap_start - self._paused
            self._lap_start, self._paused = clock, 0.0
        return trained

    def advance(self, clock: float, trained: float | None = None) -> float | None:
        """Add a step that ended at `clock`, and return the training time so far.

        Args:
            trained: the longest `lap` of the processes that took the step. By default, that of this process.
        """
        if self.virtual:
            return clock
        if self._seconds is not None:
            seconds = min(clock - self._clock, self.lap(clock) if trained is None else trained)
            self._clock = max(self._clock, clock)
            self._seconds = min(self._seconds + max(seconds, 0.0), self._clock)
        return self._seconds

    def _update(self, opened: int = 0) -> None:
        with self._lock:
            now = time.monotonic()
            if self._open_pauses and not self._workers_train:
                self._paused += now - self._changed
            self._changed = now
            self._open_pauses += opened
