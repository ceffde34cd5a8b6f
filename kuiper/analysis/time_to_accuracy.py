"""Time of a run to reach an accuracy, or any other leading score: the number that federated studies compare."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kuiper.analysis.runs import Run


def time_to_accuracy(run: Run, target: float) -> float | None:
    """Seconds on the run's clock at the first evaluation whose leading score is as good as `target`, or better.

    No interpolation between evaluations: the model was not seen to be that good before. A model that has
    diverged reaches nothing.

    Returns:
        Seconds, or None where the run never got there, or is a fork whose parent did.
    """
    from kuiper.analysis.outcomes import Target  # importing the package must not load NumPy
    from kuiper.analysis.runs import X

    cost = Target(run.score, target).cost(replace(run, _included=True), X.TIME)
    return None if isinstance(cost, str) else cost
