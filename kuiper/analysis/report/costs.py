"""The table of the steps, time and traffic that it took to reach a target."""

from collections.abc import Sequence
from dataclasses import replace

from kuiper.analysis.budget import UNEQUAL_TIMES
from kuiper.analysis.cells import axis_names, joined
from kuiper.analysis.clocks import TIMES, clocks_of, time_axis, time_text
from kuiper.analysis.comparison.arrange import combinations
from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.entries import Entry, cost_entry, cost_named, entries
from kuiper.analysis.headline import capitalised
from kuiper.analysis.notes import merged
from kuiper.analysis.outcomes import SETBACKS, OwnTargets, Target
from kuiper.analysis.report.document import Grid
from kuiper.analysis.runs import Run, X
from kuiper.analysis.study import Runs, notes_on
from kuiper.analysis.units import Unit
from kuiper.results.caveats import counted_labels
from kuiper.results.display_names import with_samples
from kuiper.results.notes import ADVICE


def target_grid(runs: Runs, layout: Layout, target: Target, decimals: int | None = None) -> Grid:
    """Return the steps, time and bytes that each configuration took to reach a score."""
    axes = [*layout.apart, *axis_names(layout.columns), *axis_names(layout.rows)]
    names = ",".join(axes)
    keys = combinations(runs, names)
    found = entries(runs, lambda cell: joined(cell, names), cost_named("steps_to_target", target, ""), target=target)
    groups = [[run for run in runs if joined(runs.cell(run), names) == key] for key in keys]

    time = time_axis(runs)
    steps = [
        cost_entry(group, target, time) if any(run.counts_rounds for run in group) else found[key]
        for key, group in zip(keys, groups, strict=True)
    ]
    columns = [[*map(_reached_by, steps, groups)]]
    if isinstance(target, OwnTargets):
        columns.insert(0, [target.text(group) or "–" for group in groups])
    costs = [
        (f"{runs[0].unit}s", X.ROUND, ""),
        ("simulated time" if any(run.virtual and run.clock for run in runs) else "time", time, "s"),
    ]
    if any(run.has_traffic for run in runs):
        is_real = all(run.config["job"].get("mode") != "simulate" for run in runs)
        costs += [("wall time", X.WALL, "s")] * is_real + [("data moved", X.BYTES, "B")]
    costs = [cost for cost in costs if cost[1] not in TIMES or len(clocks_of(runs, cost[1])) == 1]
    header = [*axes, *["target"] * isinstance(target, OwnTargets), "reached by"]
    for name, x, base in costs:
        unit, texts = _cost_texts([cost_entry(group, target, x) for group in groups], steps, base, decimals)
        header.append(f"{name} ({unit})" if unit else name)
        columns.append(texts)
    rows = [[*values, *texts] for values, *texts in zip(keys.values(), *columns, strict=True)]

    notes = merged(note for note in notes_on(runs) if note.level != ADVICE and note.code != UNEQUAL_TIMES)
    grid = Grid.plain(header, rows, _caption(runs, target, time), keys=len(axes))
    return replace(grid, notes=[*notes, *target.notes(runs)])


def _reached_by(steps: Entry, group: Sequence[Run]) -> str:
    remark = replace(steps, not_reached=0).remark and steps.remark  # The count says as much.
    if not group:
        return remark
    return f"{steps.count} of {len(group)}" + (f" ({remark})" if remark else "")


def _cost_texts(
    costs: Sequence[Entry], steps: Sequence[Entry], base: str, decimals: int | None
) -> tuple[str, list[str]]:
    """Return a column's unit and texts. `steps` also counts the seeds without a run, which may hide a mean."""
    means = [None if own.mean is None else cost.mean for cost, own in zip(costs, steps, strict=True)]
    unit, texts = Unit.of(means, base), []
    for mean, cost in zip(means, costs, strict=True):
        disturbed = ([mark for mark in marks if mark not in SETBACKS] for marks in cost.marks.values())
        remarks = "".join(f" ({mark})" for mark in counted_labels(disturbed, cost.count))
        texts.append("–" if mean is None else cost.bound + unit.number(mean, decimals) + remarks)
    return unit.name, texts


def _caption(runs: Runs, target: Target, time: X) -> str:
    better = "less" if target.score.lower_is_better else "more"
    primary = with_samples(runs.score.name, runs.score.label, runs[0].prints_scores)
    metric = primary if target.score == runs.score else target.score.label
    reached = f"with a {metric} of {target.score.text(target.value)} or {better}"
    on_time = f" {capitalised(time_text(runs, time))}." if clocks_of(runs, time) else ""
    return (
        f"First evaluation {f'that reached {target}' if isinstance(target, OwnTargets) else reached}: "
        f"means over the seeds, shown only if no seed fell short of it.{on_time}"
    )
