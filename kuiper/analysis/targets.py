"""The target whose cost a comparison shows if the user names none."""

from __future__ import annotations

from kuiper._base.score.names import VALIDATION, deciding_target, stop_target
from kuiper.analysis.curves import average
from kuiper.analysis.entries import score_named
from kuiper.analysis.outcomes import Target
from kuiper.analysis.study import Runs
from kuiper.analysis.summary import default_target


def target_of(runs: Runs, value: float | None = None) -> Target:
    """Return a target of the runs' primary metric; without a value, that of `stop_at`, or else nearly the best."""
    if value is not None:
        return Target(runs.score, value)
    if stated := stated_target(runs):
        return stated
    curves = average(runs)
    return Target(runs.score, default_target(curves) if curves else 0.0)


def stated_target(runs: Runs) -> Target | None:
    """Return the target that `stop_at` sets for all runs.

    Of several, the one that tuning used comes first, and then that of the primary metric.
    """
    if runs.goal:
        return Target(score_named(runs.goal.metric, runs.score), runs.goal.value)
    primary, found = runs.score, set()
    for stop_at in (run.config["conf"].get("stop_at") or {} for run in runs if run.rounds):
        value = stop_target(stop_at, primary.name, primary)
        by = next((name for name in stop_at if name.startswith(VALIDATION)), primary.name)
        found.add(deciding_target(stop_at, by, primary) if value is None else (primary.name, value))
    shared = found.pop() if len(found) == 1 else None
    return Target(score_named(shared[0], primary), shared[1]) if shared else None
