"""The sections of a report."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kuiper._base.score import ATTACK_SUCCESS
from kuiper.analysis.breakdown import Breakdown
from kuiper.analysis.cells import ATTACKERS, SEED, axis_names
from kuiper.analysis.comparison.arrange import worst_case_axis
from kuiper.analysis.curves import average
from kuiper.analysis.entries import UNITS
from kuiper.analysis.headline import SEPARATOR, headline
from kuiper.analysis.outcomes import COSTS
from kuiper.analysis.panels import View
from kuiper.analysis.report.budgets import budget_grids
from kuiper.analysis.report.clients import differing, participation_grid, spread_grid
from kuiper.analysis.report.costs import target_grid
from kuiper.analysis.report.document import Grid, Listing, Picture, Report, Section, renamed
from kuiper.analysis.report.layout import Layout
from kuiper.analysis.report.partitions import partition_parts
from kuiper.analysis.report.progress import curve_parts
from kuiper.analysis.report.provenance import (
    environment_grid,
    gap_grid,
    runs_grid,
    shared_settings,
    spec_listings,
)
from kuiper.analysis.report.scores import choice_grid, grid_of, score_parts, speedup_parts
from kuiper.analysis.report.search import search_parts
from kuiper.analysis.setup import setup_table
from kuiper.analysis.study import Runs, caption_notes, notes_on, selection_notes
from kuiper.analysis.targets import target_of
from kuiper.analysis.tuning import Choice, choose
from kuiper.errors import UsageError
from kuiper.results.notes import REMARK


def compose(
    runs: Runs,
    name: str,
    rows: str | None = None,
    columns: str | None = None,
    value: str | None = None,
    target: float | None = None,
    commands: Sequence[str] = (),
    **options: Any,
) -> Report:
    """Return the report on some runs.

    Args:
        name: of the report: the jobs.
        rows, columns: axes of the tables and figures; None: chosen by what differs.
        value: the score to tabulate, a column of `Runs.summary`; None: the leading score.
        target: of the leading score, whose time is told; None: that of `stop_at`, or else nearly the best.
        commands: that made the report.
        options: `baseline`, `std` and `at` of `table`.

    Raises:
        UsageError: there is no such axis or score, or the runs have different leading scores.
    """
    whole = runs
    runs, choices, layout = arrange(whole, rows, columns)
    begun = runs.having([run for run in runs if run.rounds])
    has_target = target is not None or any(run.diverged is None and not run.is_excluded for run in begun)
    environments, warnings = environment_grid(whole)
    warnings += dict.fromkeys(note for note in (*notes_on(whole), *selection_notes(runs)) if note.level != REMARK)
    search = whole.search
    if degraded := [run for run in whole if run.degraded]:
        excluded = sum(run.is_excluded for run in degraded)
        left_out = f" Left out of the means: {excluded}; --include-degraded includes them." if excluded else ""
        warnings.append(f"Degraded runs, which lost nodes: {len(degraded)} of {len(whole)}.{left_out}")
    if early := sum(run.has_ended_early for run in whole):
        warnings.append(f"Runs that stop_at or patience ended before their last step: {early} of {len(whole)}.")

    def named(*parts: str | Grid | None) -> list[str | Grid]:
        axes = [*differing(whole), *(search.labels if search else ())]
        return [renamed(part, whole.display_names, axes) if isinstance(part, Grid) else part for part in parts if part]

    provenance: list[str | Grid | Listing] = [
        *filter(None, [environments]),
        Listing("Commands", "\n".join(commands)),
        *spec_listings(whole),
        shared_settings(whole),
    ]
    speedups = []
    goal, draws_target = target_of(runs, target), target is not None or value in COSTS
    if baseline := options.pop("baseline", None):
        cost, value = (value, None) if value in (*COSTS, *UNITS) else (None, value)
        speedups = speedup_parts(runs, layout, cost, target=target, baseline=baseline, **options)
        draws_target |= cost not in UNITS
    sections = [
        Section("Speed-up", speedups),
        Section("Breakdown", _breakdown_parts(runs, value, **options) if len(begun) else []),
        Section("Scores", score_parts(runs, layout, value, target=target, **options)),
        Section("Attack success", _attack_parts(runs, layout, value, **options)),
        Section(
            "Choice of " + whole.display_names.key(choices[0].over) if choices else "",
            [choice_grid(whole, choices)] if choices else [],
        ),
        Section("Search", named(*search_parts(search, whole[0].unit)) if search else []),
        Section("Scores at equal steps, time and data", budget_grids(runs, layout, options.get("std", False))),
        Section("Progress", curve_parts(begun, layout, goal if draws_target else None) if len(begun) else []),
        Section("Time and data to a target", named(target_grid(runs, layout, goal)) if has_target else []),
        Section("Nodes", named(participation_grid(begun), spread_grid(begun))),
        Section("Set-up", [setup_table(begun)[0]] if any(run.conditions["split"] for run in begun) else []),
        Section("Labels per node", partition_parts(runs)),
        Section("Failures and gaps", named(gap_grid(whole)) or ["Every run ended with a result."]),
        Section("Provenance", [*provenance, *named(runs_grid(whole))]),
    ]
    return Report(name, _facts(whole), warnings, [section for section in sections if section.parts])


def arrange(runs: Runs, rows: str | None, columns: str | None) -> tuple[Runs, list[Choice], Layout]:
    """Return the runs at the tuned values, the choices, and the axes of tables and figures.

    Nothing is chosen where the tuned axis is asked for in rows or columns.

    Raises:
        UsageError: there is no such axis.
    """
    asked = {*axis_names(rows), *axis_names(columns)}
    for axis in asked:
        runs.check_axis(axis)
    chosen, choices = choose(runs) if runs.tune and runs.tune["over"] not in asked else (runs, [])
    return chosen, choices, Layout.of(chosen, rows, columns)


def _breakdown_parts(runs: Runs, value: str | None, **options: Any) -> list[Grid | Picture]:
    """Return the table of the worst attack and the figure, if the runs have at least three numbers of attackers."""
    if sum(map(str.isdecimal, runs.axes.get(ATTACKERS, ()))) < 3 or value in COSTS:
        return []
    worst_over, view = worst_case_axis(runs), View(band="std" if options.get("std") else None)
    try:
        made = Breakdown(runs, ATTACKERS, [value], worst_over, view=view, **options)
    except UsageError:  # Another setting changes with the attack, so there is no worst case.
        return []
    picture = Picture("breakdown", f"{made.title}. {made.details}", made.draw, caption_notes(made.runs))
    return [grid_of(made.tables[0], {}), picture] if worst_over else [picture]


def _attack_parts(runs: Runs, layout: Layout, value: str | None, **options: Any) -> list[Grid | Picture]:
    """Return the tables of a backdoor's success, of the runs that measure it, unless these are the main tables."""
    measured = [run for run in runs if run.evaluations and ATTACK_SUCCESS.name in run.evaluations[-1]]
    if not measured or value == ATTACK_SUCCESS.name:
        return []
    failed = [run for run in runs if not run.evaluations]
    return score_parts(
        runs.having([*measured, *failed], runs.gaps), layout, ATTACK_SUCCESS.name, "attack-success", **options
    )


def _facts(runs: Runs) -> list[str]:
    """Return what all runs share, and the extent of the comparison."""
    axes = [f"{len(runs.axes[axis])} × {runs.display_names.key(axis)}" for axis in differing(runs)]
    seeds = len(runs.axes.get(SEED, ())) or 1
    extent = f"{len(runs)} run{'s' if len(runs) != 1 else ''}"
    extent += f": {', '.join([*axes, f'{seeds} seeds' if seeds > 1 else 'one seed'])}"
    begun = [run for run in runs if run.rounds]
    if not begun:
        return [extent]
    title, subtitle = headline(average(begun))
    shared = [
        fact for fact in subtitle.split(SEPARATOR) if "seed" not in fact and "axis" not in fact and "cross" not in fact
    ]
    return [title, *shared, extent]
