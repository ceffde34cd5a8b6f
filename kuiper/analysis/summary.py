"""One row per configuration, for a table."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import numpy as np

from kuiper._base.score import Score
from kuiper.analysis.curves import Curve, half_width, seed_of, shared_score
from kuiper.analysis.time_to_accuracy import time_to_accuracy
from kuiper.record.plain import finite

NEAR = 0.95  # of the best score: how near to it counts as there, unless a target is given


def compare(curves: Sequence[Curve], target: float | None = None) -> list[dict[str, Any]]:
    """Rows in the order of `curves`.

    Args:
        target: of the leading score; None: 95 % of the best mean accuracy that any of them ended with, rounded down,
            or an error 5 % above the lowest; where one has not diverged, of those that have not.

    Returns:
        Dicts with label, seeds, left_out (run directories), run_dirs, unit, virtual; means over the seeds:
        the leading score under its name, such as top_1 (the last), best_top_1 (of each run), score (name, label,
        unit and direction of it), clock (of the last evaluation,
        seconds), bytes (moved by the algorithm); rounds (the last); target, reached (how many
        runs did, those that are behind included), time_to_target (seconds; None unless all did);
        states and diverged (the step or round, None
        where it did not), of each run; degraded (absences by run directory); early_end and caveats, of each run;
        curve, with lists rounds, clock, the score and its `_ci`. `..._ci` is the
        half-width of a mean's 95 % confidence interval, None for a single run. What a run scored once it had
        diverged is never its best, and reaches no target. What is not finite is None.
    """
    score = shared_score(curves)
    if target is None:
        ends = [curve.values[-1] for curve in curves if all(run.diverged is None for run in curve.runs)]
        ends = ends or [run.values[index] for curve in curves for run in curve.runs for index in run.before_divergence]
        best = score.best(ends)
        target = 0.0 if math.isnan(best) else near(score, best)
    return [_row(curve, target) for curve in curves]


def near(score: Score, best: float) -> float:
    """Return a round value that is nearly as good as the best one."""
    if score.unit == "%":
        return float(math.floor(NEAR * best))
    return float(f"{best + (1 - NEAR) * abs(best) * (1 if score.lower_is_better else -1):.3g}")


def _row(curve: Curve, target: float) -> dict[str, Any]:
    score = curve.score
    best = [score.best(run.values[index] for index in run.before_divergence) for run in curve.runs]
    behind = [run for run in curve.left_out if not run._excluded]
    times = [time_to_accuracy(run, target) for run in (*curve.runs, *behind)]
    reached = [time for time in times if time is not None]
    all_there = len(reached) == len(times)
    row = {
        "label": curve.label,
        "seeds": [seed_of(run) for run in curve.runs],
        "left_out": [str(run.folder) for run in curve.left_out],
        "run_dirs": [str(run.folder) for run in curve.runs],
        "unit": curve.unit,
        "virtual": curve.virtual,
        "score": score.as_dict(),
        **_mean(score.name, [run.values[-1] for run in curve.runs]),
        **_mean(f"best_{score.name}", best),
        "clock": curve.clock[-1],
        "bytes": sum(run.bytes for run in curve.runs) / len(curve.runs),
        "rounds": curve.rounds[-1],
        "target": target,
        "reached": len(reached),
        **_mean("time_to_target", reached if all_there else []),
        "states": [run.state for run in curve.runs],
        "diverged": [run.diverged for run in curve.runs],
        "degraded": {str(run.folder): list(run.degraded) for run in (*curve.runs, *curve.left_out) if run.degraded},
        "early_end": [run.early_end for run in curve.runs],
        "caveats": [run.caveats for run in curve.runs],
        "curve": {
            "rounds": list(curve.rounds),
            "clock": list(curve.clock),
            score.name: list(curve.values),
            f"{score.name}_ci": list(curve.values_ci) or None,
        },
    }
    return finite(row)


def _mean(name: str, values: Sequence[float]) -> dict[str, float | None]:
    """{name: mean, name_ci: half-width}."""
    half = float(half_width(np.array(values)[:, None])[0]) if len(values) > 1 else None
    return {name: float(np.mean(values)) if values else None, f"{name}_ci": half}
