"""The target whose cost a comparison shows if the user names none."""

from collections.abc import Hashable

from kuiper._base.grouping import grouped
from kuiper._base.score import Score
from kuiper._base.score.names import VALIDATION, deciding_target, stop_target
from kuiper.analysis.cells import joined
from kuiper.analysis.curves import average
from kuiper.analysis.entries import score_named
from kuiper.analysis.outcomes import OwnTargets, Target
from kuiper.analysis.runs import Run
from kuiper.analysis.study import Runs
from kuiper.analysis.summary import default_target


def target_of(runs: Runs, value: float | None = None) -> Target:
    """Return a target of the runs' primary metric.

    Without a value, each run has the target of its own `stop_at`. A run without one has that of the most similar runs
    on its dataset, or else nearly the best score on that dataset.
    """
    if value is not None:
        return Target(runs.score, value)
    if stated := stated_target(runs):
        return stated
    by_run: dict[Hashable, Target] = {}
    for part in grouped(runs, lambda run: joined(runs.cell(run), "dataset,task")).values():
        by_run |= _targets_on_dataset(runs.having(part), runs.score)
    first, *others = dict.fromkeys(by_run.values()) or [Target(runs.score, 0.0)]
    return OwnTargets(first.score, first.value, by_run) if others else first


def _targets_on_dataset(runs: Runs, primary: Score) -> dict[Hashable, Target]:
    stated = {run.key: target for run in runs if (target := _stop_at(run, primary))}
    if not stated:
        curves = average(runs)
        return dict.fromkeys((run.key for run in runs), default_target(curves)) if curves else {}

    def of_most_similar(run: Run) -> Target:
        others = (other for other in runs if other.key in stated)
        return stated[max(others, key=lambda other: len(runs.cell(run).items() & runs.cell(other).items())).key]

    return {run.key: stated.get(run.key) or of_most_similar(run) for run in runs}


def stated_target(runs: Runs) -> Target | None:
    """Return the target that `stop_at` sets for all runs.

    Of several, the one that tuning used comes first, and then that of the primary metric.
    """
    if runs.goal:
        return Target(score_named(runs.goal.metric.name, runs.score), runs.goal.value)
    primary = runs.score
    found = {_stop_at(run, primary) for run in runs if run.rounds}
    return found.pop() if len(found) == 1 else None


def _stop_at(run: Run, primary: Score) -> Target | None:
    stop_at = run.config["conf"].get("stop_at") or {}
    value = stop_target(stop_at, primary.name, primary)
    by = next((name for name in stop_at if name.startswith(VALIDATION)), primary.name)
    found = deciding_target(stop_at, by, primary) if value is None else (primary.name, value)
    return Target(score_named(found[0], primary), found[1]) if found else None
