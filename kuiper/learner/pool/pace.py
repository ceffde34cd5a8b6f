"""Decides from measured times whether workers pay for one kind of task, and how finely to divide it."""

import math
from collections.abc import Iterator

SHORTEST_CALL = 0.01
"""Seconds. Handing out less work costs about as much as it saves."""
SHORTEST_TASK = 0.15
"""Seconds, unless a process would get no task. Each task costs about 3 ms for copies and checks."""
_GAIN = 0.9
_LOSSES, _LONG_REST = 3, 32


class Pace:
    """The history of one kind of task.

    After a failure or several calls without a gain, this process computes some calls alone. Each further failure
    doubles their number. So a cache that fills once costs little, and so does code that never works in workers.

    Attributes:
        seconds: per unit of size in one process; None until it is measured.
        failures: the number of attempts in a row that have failed, or have not paid.
        stage: the number of workers that may compute such tasks before their memory is measured again.
    """

    def __init__(self) -> None:
        self.seconds: float | None = None
        self.failures = self._rest = self._losses = 0
        self.stage = 2

    def is_due(self, size: float, is_forced: bool) -> bool:
        """Return True if workers should get a call of this size. `is_forced` ignores its time."""
        return not self._rest and (is_forced or self.seconds is None or self.seconds * size >= SHORTEST_CALL)

    def note_alone(self, size: float, seconds: float) -> None:
        self.seconds, self._rest = seconds / size, max(0, self._rest - 1)

    def note_failure(self) -> None:
        self._rest = 2**self.failures - 1
        self.failures += 1

    def note_pooled(self, size: float, seconds: float, computing: float, is_forced: bool) -> None:
        """Take the wall time of a call in workers, and the sum of the times of its tasks."""
        self.seconds = min(self.seconds or math.inf, computing / size)  # The first call may have been slow.
        if is_forced or seconds < _GAIN * self.seconds * size:
            self.failures = self._losses = 0
        elif (losses := self._losses + 1) < _LOSSES:
            self._losses = losses
        else:
            self._rest, self._losses = _LONG_REST * 2**self.failures, 0
            self.failures += 1


def chunks(count: int, processes: int, smallest: int = 1) -> Iterator[tuple[int, int]]:
    """Iterate over the starts and ends of chunks that shrink, so that processes finish together after few of them.

    There are as many of each size as processes, and together they hold two thirds of the remaining items.
    """
    start, smallest = 0, max(smallest, count // (32 * processes))
    while start < count:
        left = count - start
        size = min(max(smallest, 2 * left // (3 * processes)), -(-left // processes))
        end = min(start + size * processes, count)
        for first in range(start, end, size):
            yield first, min(first + size, end)
        start = end
