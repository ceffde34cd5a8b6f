"""The sections of a report."""

from collections.abc import Iterator, Sequence
from typing import Any

from kuiper._base.score import ATTACK_SUCCESS
from kuiper.analysis.breakdown import Breakdown
from kuiper.analysis.cells import ATTACKERS, SEED, axis_names
from kuiper.analysis.comparison.arrange import worst_case_axis
from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.comparison.select import with_backdoor
from kuiper.analysis.curves import average
from kuiper.analysis.entries import UNITS
from kuiper.analysis.headline import SEPARATOR, headline
from kuiper.analysis.notes import merged
from kuiper.analysis.outcomes import COSTS, Target
from kuiper.analysis.panels import View
from kuiper.analysis.report.budgets import budget_grids
from kuiper.analysis.report.clients import differing, participation_grid, spread_grid
from kuiper.analysis.report.costs import target_grid
from kuiper.analysis.report.document import Grid, Listing, Picture, Report, Section, renamed
from kuiper.analysis.report.partitions import partition_parts
from kuiper.analysis.report.progress import curve_parts
from kuiper.analysis.report.provenance import (
    environment_grid,
    gap_grid,
    runs_grid,
    shared_settings,
    spec_listings,
)
from kuiper.analysis.report.scores import grid_of, score_parts, speedup_parts
from kuiper.analysis.report.search import tuning_grids
from kuiper.analysis.setup import SetupTable
from kuiper.analysis.study import Runs, notes_on, selection_notes
from kuiper.analysis.targets import target_of
from kuiper.analysis.tuning import choose
from kuiper.errors import UsageError
from kuiper.results.display_names import ABSENT
from kuiper.results.notes import REMARK, Note, as_note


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
        options: `baseline`, `std`, `at`, `decimals` and `more_values` of `Request`.

    Raises:
        UsageError: there is no such axis or score, or the runs have different leading scores.
    """
    whole = runs
    runs, layout = arrange(whole, rows, columns)
    baseline = options.pop("baseline", None)
    more = options.pop("more_values", ())
    goal, decimals = target_of(runs, target), options.get("decimals")
    is_cost = value in (*COSTS, *UNITS) and not more
    metric = None if baseline and is_cost else value  # With a baseline, the table of a cost is that of the speed-ups.
    is_about_target = target is not None or bool(COSTS.keys() & {value, *more}) or runs.goal is not None

    speedups = []
    if baseline:
        speedups = speedup_parts(runs, layout, value if is_cost else None, target=target, baseline=baseline, **options)
        is_about_target |= value not in UNITS
    has_traffic = any(run.has_traffic for run in runs)
    spent, equal = ("Time and data", "steps, time and data") if has_traffic else ("Time", "rounds and time")
    costs = Section(f"{spent} to a target", _cost_parts(whole, runs, layout, goal, target, decimals))
    scores = [
        Section("Breakdown", _breakdown_parts(runs, metric, **options)),
        Section("Scores", score_parts(runs, layout, metric, target=target, more_values=more, **options)),
        Section("Attack success", _attack_parts(runs, layout, metric, **options)),
        Section("Tuning", tuning_grids(runs.tuning, whole.display_names) if runs.tuning else []),
        Section(f"Scores at equal {equal}", budget_grids(runs, layout, options.get("std", False), decimals)),
        Section("Progress", curve_parts(_begun(runs), layout, goal if is_about_target else None)),
    ]
    results = [costs, *scores] if runs.goal and not more else [*scores, costs]
    sections = [Section("Speed-up", speedups), *results, *_record_sections(whole, runs, commands)]
    return Report(name, _facts(whole), _warnings(whole, runs), [section for section in sections if section.parts])


def arrange(runs: Runs, rows: str | None, columns: str | None) -> tuple[Runs, Layout]:
    """Return the runs at the tuned values, and the axes of tables and figures.

    Nothing is chosen where the tuned axis is asked for in rows or columns.

    Raises:
        UsageError: there is no such axis.
    """
    asked = {*axis_names(rows), *axis_names(columns)}
    for axis in asked:
        runs.check_axis(axis)
    chosen = choose(runs)[0] if runs.tune and runs.tune["over"] not in asked else runs
    return chosen, Layout.for_reading(chosen, rows, columns)


def _begun(runs: Runs) -> Runs:
    return runs.having([run for run in runs if run.rounds])


def _labelled(whole: Runs, *parts: str | Grid | None) -> list[str | Grid]:
    """Return the parts that exist, with the spec's labels in their tables."""
    axes = differing(whole)
    return [renamed(part, whole.display_names, axes) if isinstance(part, Grid) else part for part in parts if part]


def _warnings(whole: Runs, chosen: Runs) -> list[Note]:
    warnings: list[Note | str] = [
        *merged(note for note in (*notes_on(whole), *selection_notes(chosen)) if note.level != REMARK)
    ]
    if degraded := [run for run in whole if run.degraded]:
        excluded = sum(run.is_excluded for run in degraded)
        left_out = f" Left out of the means: {excluded}; --include-degraded includes them." if excluded else ""
        warnings.append(f"Degraded runs, which lost nodes: {len(degraded)} of {len(whole)}.{left_out}")
    if early := sum(run.has_ended_early for run in whole):
        warnings.append(f"Runs that stop_at or patience ended before their last step: {early} of {len(whole)}.")
    return [as_note(each) for each in warnings]


def _cost_parts(
    whole: Runs, runs: Runs, layout: Layout, goal: Target, given: float | None, decimals: int | None
) -> list[str | Grid]:
    """Return the table of costs. Without a given target, it needs a run that has not diverged and is not excluded."""
    if given is None and not any(run.diverged is None and not run.is_excluded for run in _begun(runs)):
        return []
    return _labelled(whole, target_grid(runs, layout, goal, decimals))


def _record_sections(whole: Runs, chosen: Runs, commands: Sequence[str]) -> Iterator[Section]:
    """Yield the sections on how the runs went, and on how to repeat them."""
    begun = _begun(chosen)
    yield Section("Nodes", _labelled(whole, participation_grid(begun), spread_grid(begun)))
    setup = [SetupTable(begun).grid()] if any(run.conditions["split"] for run in begun) else []
    yield Section("Set-up", [*setup, *partition_parts(chosen)])
    yield Section("Failures and gaps", _labelled(whole, gap_grid(whole)))
    listings = [Listing("Commands", "\n".join(commands)), *spec_listings(whole), shared_settings(whole)]
    yield Section(
        "Provenance", [*filter(None, [environment_grid(whole)]), *listings, *_labelled(whole, runs_grid(whole))]
    )


def _breakdown_parts(runs: Runs, value: str | None, **options: Any) -> list[Grid | Picture]:
    """Return the table of the worst attack and the figure, if the runs have at least three numbers of attackers."""
    if sum(map(str.isdecimal, runs.axes.get(ATTACKERS, ()))) < 3 or value in COSTS or not len(_begun(runs)):
        return []
    worst_over, view = worst_case_axis(runs), View(band="std" if options.get("std") else None)
    try:
        made = Breakdown(runs, ATTACKERS, [value], worst_over, view=view, **options)
    except UsageError:  # Another setting changes with the attack, so there is no worst case.
        return []
    picture = Picture("breakdown", f"{made.title}. {made.details}", made.draw, selection_notes(made.runs)[:1])
    return [grid_of(made.tables[0], {}), picture] if worst_over else [picture]


def _attack_parts(runs: Runs, layout: Layout, value: str | None, **options: Any) -> list[Grid | Picture]:
    """Return the tables of a backdoor's success, of the runs that measure it, unless these are the main tables."""
    measured = with_backdoor(runs)
    if not measured or value == ATTACK_SUCCESS.name:
        return []
    return score_parts(measured, layout, ATTACK_SUCCESS.name, "attack-success", **options)


def _facts(runs: Runs) -> list[str]:
    """Return what all runs share, and the extent of the comparison."""
    axes = [f"{len({*runs.axes[axis]} - {ABSENT})} × {runs.display_names.key(axis)}" for axis in differing(runs)]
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
