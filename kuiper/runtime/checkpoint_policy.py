"""Decides when a checkpoint is due, from the measured times of steps and writes."""

import time
from collections import deque
from statistics import median_low

SHARE, LONG_STEP_SHARE = 0.01, 0.05
"""The share of a job's time that checkpoints may take. The second applies to steps that a stop cannot wait for."""
REQUESTED_SHARE = 0.015
"""The same for `recover.every`. It leaves room below 2% for copies and waits, which are not measured."""
BYTES_PER_SECOND = 100e6
"""The speed that is assumed until a write has been measured."""
_LONG_STEP = 0.75
"""A step is long from this share of the grace period on. A stop needs the rest to agree on a step and to write."""


class CheckpointPolicy:
    """The pace of one process. A step is whatever lies between two possible checkpoints, including an evaluation.

    Attributes:
        every: the fewest seconds between checkpoints.
        grace: the seconds that a stop has.
        is_automatic: False if the spec has chosen the interval.
        estimate: the seconds that the first write is expected to take.
        longest: the seconds of the longest step.
        lag: the seconds by which rank 0 ended its last step later than the peers.
    """

    def __init__(self, every: float, grace: float, is_automatic: bool = True) -> None:
        self.every, self.grace, self.is_automatic = every, grace, is_automatic
        self.estimate = self.longest = self.lag = 0.0
        self._recent: deque[float] = deque(maxlen=2)
        self._writes: dict[int, deque[float]] = {}
        self.start()

    def start(self) -> None:
        """Note that the first step begins."""
        self._began = self._step_began = self._period_began = time.monotonic()
        self._count = 0

    def finish_step(self) -> None:
        self._recent.append(self.in_step)
        self.longest = max(self.longest, self._recent[-1])
        self._step_began = time.monotonic()
        self._count += 1

    def begin_period(self) -> None:
        self._period_began = time.monotonic()

    def add_write(self, rank: int, seconds: float) -> None:
        self._writes.setdefault(rank, deque(maxlen=3)).append(seconds)

    def affords_first(self, seconds: float) -> bool:
        """Return True if the job has run long enough for a first write of about so many seconds."""
        return self.has_long_steps or seconds <= 1.1 * SHARE * (time.monotonic() - self._began)

    def affords_last(self, seconds: float) -> bool:
        """Like `affords_first`, for the last step. A job that is shorter than `every` counts as that long."""
        return seconds <= SHARE * self.every or self.affords_first(seconds)

    @property
    def in_step(self) -> float:
        """Seconds since the current step began."""
        return time.monotonic() - self._step_began

    @property
    def step_seconds(self) -> float:
        """The expected time of a step; 0 before the first has ended. A single slow step does not raise it."""
        return min(self._recent, default=0.0)

    @property
    def latest_seconds(self) -> float:
        """The time of the last step, or of the current one if that is already longer."""
        return max(self._recent[-1] if self._recent else 0.0, self.in_step)

    @property
    def rate(self) -> float:
        """Steps per second so far."""
        return self._count / (self._step_began - self._began) if self._count else 0.0

    @property
    def cost(self) -> float:
        """Seconds that a checkpoint takes. Workers write after their server has."""
        if not self._writes:
            return self.estimate
        seconds = {rank: median_low(each) for rank, each in self._writes.items()}
        return seconds.pop(0, 0.0) + max(seconds.values(), default=0.0)

    @property
    def has_long_steps(self) -> bool:
        """True if a stop could not count on finishing a step like the last, or the current one."""
        return self.is_automatic and self.latest_seconds + self.lag > _LONG_STEP * self.grace

    @property
    def due_in(self) -> float:
        """Seconds until the next checkpoint is due; at most 0 once it is."""
        if self.has_long_steps:  # Too much is at stake to rely on an estimate.
            period = self.cost / LONG_STEP_SHARE if self._writes else 0.0
        else:
            period = max(self.every, self.cost / (SHARE if self.is_automatic else REQUESTED_SHARE))
        return self._period_began + period - time.monotonic()
