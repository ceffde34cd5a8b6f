"""The result of one configuration over its seeds. Tables, plots, tuning and searches all use this definition."""

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from statistics import fmean
from typing import Any

REASONS = "diverged", "failed", "stopped", "degraded", "missing", "not evaluated", "not reached", "not tuned"
"""Reasons why a run has no value. A seed with several counts under the first."""
DIVERGED, FAILED, STOPPED, DEGRADED, MISSING, UNMEASURED, UNREACHED, UNTUNED = REASONS
LOST = DIVERGED, FAILED, STOPPED, UNREACHED
"""Reasons that may depend on the configuration, so that the mean of the other seeds is too good."""

Outcome = float | str
"""The value of a run, or the reason why it has none."""


@dataclass(frozen=True)
class Result:
    """The mean of the complete seeds, and the seeds that it leaves out.

    Attributes:
        values: the value of each complete seed.
        lacking: the number of other seeds, by reason.
        divergence_wins: True in the attacker's search, where divergence is better than any value.
    """

    values: Mapping[Any, float]
    lacking: Mapping[str, int]
    divergence_wins: bool = False

    @property
    def won(self) -> int:
        """The number of seeds that an attacker has made diverge."""
        return self.lacking.get(DIVERGED, 0) if self.divergence_wins else 0

    @property
    def mean(self) -> float | None:
        """The mean of the complete seeds; None without any."""
        return fmean(self.values.values()) if self.values else None

    @property
    def lost(self) -> int:
        """The number of seeds that diverged, failed, were stopped or missed the target, except for those `won`."""
        return sum(self.lacking.get(reason, 0) for reason in LOST) - self.won

    @property
    def mark(self) -> str:
        """The seeds that are left out, such as `1 of 3 diverged`, or `diverged` for all; "" if all are complete."""
        total = len(self.values) + sum(self.lacking.values())
        counts = {reason: self.lacking[reason] for reason in REASONS if self.lacking.get(reason)}
        return ", ".join(
            reason if count == total else f"{count} of {total} {reason}" for reason, count in counts.items()
        )

    def rank(self, lower_is_better: bool) -> tuple[bool, int, int, float]:
        """Return a sort key, lowest for the best result: by the numbers of lost and won seeds, then by the mean."""
        mean = self.mean
        return mean is None and not self.won, self.lost, -self.won, (mean or 0.0) * (1 if lower_is_better else -1)


def over_seeds(
    outcomes: Mapping[Any, Iterable[Outcome]], lower_is_better: bool, divergence_wins: bool = False
) -> Result:
    """Combine the runs of one configuration. A seed is complete if all its runs have a value, and its worst counts.

    Args:
        outcomes: for each seed, the outcome of its run, or of its runs under several conditions such as attacks.
    """
    values: dict[Any, float] = {}
    lacking: Counter[str] = Counter()
    for seed, each in outcomes.items():
        runs = list(each)
        if divergence_wins:
            runs = [run for run in runs if run != DIVERGED] or runs
        if reasons := [run for run in runs if isinstance(run, str)]:
            lacking[min(reasons, key=REASONS.index)] += 1
        else:
            values[seed] = (max if lower_is_better else min)(map(float, runs))
    return Result(values, dict(lacking), divergence_wins)


def outcome_of(value: Any, state: str, *, diverged: bool, paused: bool = False, degraded: bool = False) -> Outcome:
    """Return the outcome of one run.

    Args:
        value: its last score; None if it has none.
        state: the job's state, such as SUCCEEDED; "" for a record without a job.
        paused: a search has paused it.
        degraded: it lost nodes and is to be left out.
    """
    is_unfinished = state in ("PLANNED", "STAGED", "QUEUED", "STARTING", "RUNNING", "STOPPING", "INCOMPLETE")
    if is_unfinished or (paused and not diverged):
        return MISSING
    if diverged:
        return DIVERGED
    if state not in ("SUCCEEDED", ""):
        return STOPPED if state == "STOPPED" else FAILED
    if degraded:
        return DEGRADED
    if not isinstance(value, int | float):
        return MISSING
    return float(value) if math.isfinite(value) else DIVERGED
