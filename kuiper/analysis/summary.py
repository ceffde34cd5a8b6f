"""One row per configuration, for a table."""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from kuiper._base.score import Score
from kuiper._base.score.names import stop_target
from kuiper.analysis.clocks import shares_axis
from kuiper.analysis.curves import Curve, mean_and_half_width, runs_of, shared_score
from kuiper.analysis.entries import cost_entry
from kuiper.analysis.outcomes import Target, final, is_counted
from kuiper.analysis.runs import X
from kuiper.record.plain import finite
from kuiper.results.caveats import counted_labels
from kuiper.results.seeds import LOST

NEAR = 0.95  # of the best score: how near to it counts as there, unless a target is given


def compare(curves: Sequence[Curve], target: float | None = None) -> list[dict[str, Any]]:
    """Rows in the order of `curves`.

    Args:
        target: of the leading score; None: see `default_target`.

    Returns:
        Dicts with label, seeds, left_out (run directories), run_dirs, mark, unit, virtual; means over the seeds:
        the leading score under its name, such as top_1 (the last), best_top_1 (of each run), score (name, label,
        unit and direction of it), clock (of the last evaluation, seconds), bytes (moved by the algorithm); rounds
        (the last); target, reached (how many runs did, those that are behind included), time_to_target (seconds;
        None if a seed fell short of it), target_mark; states, diverged (the step or round, None where it did not),
        early_end and caveats, of each run and then of each seed that diverged, failed or was stopped; degraded
        (absences by run directory); curve, with lists rounds, clock, the score and its `_ci`. `..._ci` is the
        half-width of a mean's 95 % confidence interval, None for a single run. What a run scored once it had
        diverged is never its best, and reaches no target. What is not finite is None. train_clock (also in curve) and
        train_time_to_target are those times on the `train_clock`; None unless all runs of all rows have it.
        disturbances lists those of each run directory that has any. Without a common_clock, only rounds_to_target
        compares. upper_bound is True if a run may have reached the target between two evaluations.
    """
    score = shared_score(curves)
    return rows_at(curves, default_target(curves) if target is None else Target(score, target))


def rows_at(curves: Sequence[Curve], target: Target) -> list[dict[str, Any]]:
    """Return the rows of `compare` for a target, which may differ between the curves."""
    has_train_clock = all(run.train_clock for run in runs_of(curves) if run.rounds)
    has_common_clock = shares_axis(runs_of(curves), X.TIME)
    return [_row(curve, target.of(curve.runs[0]), has_train_clock, has_common_clock) for curve in curves]


def default_target(curves: Sequence[Curve]) -> Target:
    """Return the runs' own `stop_at`, or else a value near the best final mean of the curves that have not diverged."""
    score, runs = curves[0].score, [run for curve in curves for run in curve.runs]
    value, *others = {stop_target(run.config["conf"].get("stop_at"), score.name, score) for run in runs}
    if value is not None and not others:
        return Target(score, value)
    complete = [curve for curve in curves if is_counted(curve.runs[0])]
    sound = [curve for curve in complete if all(run.diverged is None for run in curve.left_out)]
    ends = [curve.last[0] for curve in sound or complete or curves if curve.runs[0].diverged is None]
    best = score.best(ends or [run._best for run in runs])
    return Target(score, near(score, best) if math.isfinite(best) else 0.0, is_default=True)


def near(score: Score, best: float) -> float:
    """Return a round value that is nearly as good as the best one."""
    if score.unit == "%":
        return float(math.floor(NEAR * best))
    return float(f"{best + (1 - NEAR) * abs(best) * (1 if score.lower_is_better else -1):.3g}")


def _row(curve: Curve, target: Target, has_train_clock: bool, has_common_clock: bool) -> dict[str, Any]:
    score = curve.score
    every = [replace(run, _included=True) for run in curve.runs] + list(curve.left_out)
    times = cost_entry(every, target, X.TIME)
    train_times = cost_entry(every if has_train_clock else (), target, X.TRAIN)
    train_clock = list(curve.along(X.TRAIN)) if has_train_clock else None
    rounds = cost_entry(every, target, X.ROUND)
    cost = times if has_common_clock else rounds
    marks = counted_labels(cost.marks.values(), cost.count)
    listed = [*curve.runs, *(run for run in curve.left_out if final(run) in LOST)]
    row = {
        "label": curve.label,
        "seeds": [run.seed for run in curve.runs],
        "left_out": [str(run.folder) for run in curve.left_out],
        "run_dirs": [str(run.folder) for run in curve.runs],
        "mark": curve.mark,
        "unit": curve.unit,
        "virtual": curve.virtual,
        "score": score.as_dict(),
        **_mean(score.name, [run.values[-1] for run in curve.runs]),
        **_mean(f"best_{score.name}", [run._best for run in curve.runs]),
        "clock": curve.clock[-1],
        "bytes": sum(run.bytes for run in curve.runs) / len(curve.runs) if curve.runs[0].has_traffic else None,
        "rounds": curve.rounds[-1],
        "target": target.value,
        "reached": cost.count,
        "time_to_target": times.mean,
        "time_to_target_ci": times.half_width,
        "train_time_to_target": train_times.mean,
        "train_time_to_target_ci": train_times.half_width,
        "rounds_to_target": rounds.mean,
        "rounds_to_target_ci": rounds.half_width,
        "common_clock": has_common_clock,
        "upper_bound": bool(cost.bound),
        "default_target": target.is_default,
        "train_clock": train_clock[-1] if train_clock else None,
        "target_mark": ", ".join(filter(None, [cost.result.mark, *marks])),
        "disturbances": {str(run.folder): list(run.disturbances) for run in every if run.disturbances},
        "states": [run.state for run in listed],
        "diverged": [run.diverged for run in listed],
        "degraded": {str(run.folder): list(run.degraded) for run in (*curve.runs, *curve.left_out) if run.degraded},
        "early_end": [run.early_end for run in listed],
        "caveats": [run.caveats for run in listed],
        "curve": {
            "rounds": list(curve.rounds),
            "clock": list(curve.clock),
            "train_clock": train_clock,
            score.name: list(curve.values),
            f"{score.name}_ci": list(curve.values_ci) or None,
        },
    }
    return finite(row)


def _mean(name: str, values: Sequence[float]) -> dict[str, float | None]:
    """{name: mean, name_ci: half-width}."""
    mean, half = mean_and_half_width(values) if values else (None, None)
    return {name: mean, f"{name}_ci": half}
