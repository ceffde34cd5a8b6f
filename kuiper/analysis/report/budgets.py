"""Scores of runs when each has spent as much: steps, time or bytes."""

from collections.abc import Iterator
from dataclasses import replace

from kuiper.analysis.budget import Budget, budget_clock, following, requested
from kuiper.analysis.clocks import shares_axis
from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.outcomes import is_counted
from kuiper.analysis.report.document import Grid
from kuiper.analysis.report.scores import grid_of
from kuiper.analysis.runs import X
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import table

ALIKE = 0.9  # of the most that a run has spent: where none has spent less, the last scores compare


def budget_grids(runs: Runs, layout: Layout, std: bool = False, decimals: int | None = None) -> list[Grid]:
    """Return a table of measured scores for each budget in the spec, or else for the cost of the cheapest run."""
    grids: list[Grid] = []
    for shared, part in layout.parts(runs):
        shown = []
        for budget, is_requested in _budgets(part):
            made = grid_of(table(part, layout.rows, layout.columns, std=std, at=budget, decimals=decimals), shared)
            if is_requested or made.rows not in shown:  # Equal traffic often means equal steps.
                shown.append(made.rows)
                after = f"After {budget} in each run{',' if shared else '.'}"
                grids.append(replace(made, caption=f"{after} {made.caption}"))
    return grids


def _budgets(runs: Runs) -> Iterator[tuple[Budget, bool]]:
    """Yield each budget, and whether the spec has asked for it."""
    for x in (X.ROUND, budget_clock(runs), X.BYTES):
        amounts = requested(runs, x)
        for amount in amounts or filter(None, [common_budget(runs, x)]):
            yield Budget(x, amount, runs[0].unit), bool(amounts)


def common_budget(runs: Runs, x: X) -> float:
    """Return what every run that spends anything has spent; 0 where all have spent alike, or it is not on record."""
    ended = [run for run in runs if is_counted(run)]
    if not ended or not shares_axis(ended, x):
        return 0.0
    spent = [run.along(x)[-1] for run in ended]
    least = min((each for each in spent if each), default=0.0)
    first_steps = [first for run in ended for first in following(run, x)[:1]]
    if any(first > least for first in first_steps):  # that run would enter with its untrained model
        return 0.0
    return 0.0 if min(spent) >= ALIKE * max(spent) else least
