"""The warning of a process that spends most of its time on evaluation."""

from __future__ import annotations

_LEAST_SECONDS = 30.0
"""Less evaluation than this is not worth a warning."""


class EvaluationShare:
    """The share of evaluation in the wall time. Counting begins after the first evaluation, so intervals are whole."""

    def __init__(self) -> None:
        self._since: float | None = None
        self._seconds = 0.0
        self._warned = False

    def warning(self, seconds: float, now: float) -> str:
        """Add the seconds of evaluation in a step that ends at `now`. Return a warning once, and otherwise ""."""
        if not seconds or self._warned:
            return ""
        if self._since is None:
            self._since = now
            return ""
        self._seconds += seconds
        self._warned = self._seconds > max(_LEAST_SECONDS, (now - self._since) / 2)
        if not self._warned:
            return ""
        return (
            f"evaluation takes {self._seconds / (now - self._since):.0%} of the time; raise `eval_interval`, or give "
            "this process a GPU or more cores (`threads`, or `cpus` under Slurm)"
        )
