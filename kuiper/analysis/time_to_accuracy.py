"""Time of a run to reach an accuracy, or any other leading score: the number that federated studies compare."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kuiper.analysis.runs import Run


def time_to_accuracy(run: Run, target: float) -> float | None:
    """Seconds on the run's clock at the first evaluation whose leading score is as good as `target`, or better.

    No interpolation between evaluations: the model was not seen to be that good before. A model that has
    diverged reaches nothing.

    Returns:
        Seconds, or None where the run never got there.
    """
    return next(
        (run.clock[index] for index in run.before_divergence if run.score.reaches(run.values[index], target)), None
    )
