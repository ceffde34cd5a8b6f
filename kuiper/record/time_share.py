"""The warnings of a process that spends most of its time on evaluation, or on reading data."""

_LEAST_SECONDS = 30.0
"""A phase that has taken less than this is not worth a warning."""
SLOW_EVALUATION = (
    "evaluation takes %.0f%% of the time; raise `eval_interval`, or if this process runs on a CPU, "
    "give it a GPU or more cores (`threads`, or `cpus` under Slurm)"
)
SLOW_READING = "reading data takes over half of the time; %s"
"""It has no number, so that it is shown once for all processes."""


class TimeShare:
    """The share of a phase in the wall time. Counting begins after its first step, so intervals are whole."""

    def __init__(self) -> None:
        self._since: float | None = None
        self._seconds = 0.0
        self._warned = False

    def excess(self, seconds: float, now: float) -> float:
        """Add the seconds of a step that ends at `now`. Return the share when it first exceeds half, otherwise 0."""
        if not seconds or self._warned:
            return 0.0
        if self._since is None:
            self._since = now
            return 0.0
        self._seconds += seconds
        self._warned = self._seconds > max(_LEAST_SECONDS, (now - self._since) / 2)
        return self._seconds / (now - self._since) if self._warned else 0.0
