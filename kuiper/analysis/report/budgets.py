"""Scores of runs when each has spent as much: steps, time or bytes."""

from __future__ import annotations

from dataclasses import replace

from kuiper.analysis.budget import Budget, budget_clock, following, requested
from kuiper.analysis.outcomes import is_counted
from kuiper.analysis.report.document import Grid
from kuiper.analysis.report.layout import Layout
from kuiper.analysis.report.scores import grid_of
from kuiper.analysis.runs import X
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import table

ALIKE = 0.9  # of the most that a run has spent: where none has spent less, the last scores compare


def budget_grids(runs: Runs, layout: Layout, std: bool = False) -> list[Grid]:
    """Return a table of measured scores for each budget in the spec, or else for the cost of the cheapest run."""
    grids = []
    for shared, part in layout.parts(runs):
        for x in (X.ROUND, budget_clock(part), X.BYTES):
            for amount in requested(part, x) or filter(None, [common_budget(part, x)]):
                budget = Budget(x, amount, part[0].unit)
                made = grid_of(table(part, layout.rows, layout.columns, std=std, at=budget), shared)
                after = f"After {budget} in each run{',' if shared else '.'}"
                grids.append(replace(made, caption=f"{after} {made.caption}"))
    return grids


def common_budget(runs: Runs, x: X) -> float:
    """Return what every run that spends anything has spent; 0 where all have spent alike, or it is not on record."""
    ended = [run for run in runs if is_counted(run)]
    if not ended or not all(run.along(x) for run in ended):
        return 0.0
    spent = [run.along(x)[-1] for run in ended]
    least = min((each for each in spent if each), default=0.0)
    first_steps = [first for run in ended for first in following(run, x)[:1]]
    if any(first > least for first in first_steps):  # that run would enter with its untrained model
        return 0.0
    return 0.0 if min(spent) >= ALIKE * max(spent) else least
