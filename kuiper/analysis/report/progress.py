"""Figures of the primary metric against steps, time and traffic."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from kuiper.analysis.bands import BANDS, default_band
from kuiper.analysis.cells import axis_names, joined
from kuiper.analysis.clocks import TIMES, shares_axis, time_axis, time_text
from kuiper.analysis.comparison.arrange import combinations
from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.curves import Curve, mean_curve, repeats
from kuiper.analysis.grid import Panel, grid
from kuiper.analysis.headline import capitalised
from kuiper.analysis.method_styles import method_styles
from kuiper.analysis.notes import collect, quantities
from kuiper.analysis.outcomes import OwnTargets, Target, final
from kuiper.analysis.panels import HELD_TEXT
from kuiper.analysis.report.document import Picture, sentence
from kuiper.analysis.runs import Run, X
from kuiper.analysis.study import Runs
from kuiper.results.caveats import counted_labels
from kuiper.results.display_names import ABSENT
from kuiper.results.notes import BYTES, SCORE, TIME
from kuiper.results.seeds import LOST

MOST_POINTS = 50  # of a line; more do not show in a panel, and make the page heavy
MOST_LINES = 14  # of a panel; more cannot be told apart
MOST_PANELS = 12


@dataclass(frozen=True)
class _Facet:
    """Curves of one panel.

    Attributes:
        title: the columns' axes with their values.
        curves: by the value of the rows.
    """

    title: str
    curves: dict[str, Curve]

    def panel(self, x: X, names: Mapping[str, int], title: str, target: Target | None) -> Panel:
        """Return the panel of the curves that have these names, each with the style of its name."""
        shown = [name for name in names if name in self.curves]
        line = self.target_line(target)
        return Panel([self.curves[name] for name in shown], x, title, [names[name] for name in shown], line)

    def target_line(self, target: Target | None) -> float | None:
        """Return the value of the target, if all curves have the same one."""
        if target is None:
            return None
        own, *others = {target.of(curve.runs[0]) for curve in self.curves.values()}
        return None if others or own.score != target.score else own.value


def curve_parts(runs: Runs, layout: Layout, target: Target | None = None) -> list[Picture | str]:
    """Return figures of the target's metric or the leading score: a panel for each column, a line for each row."""
    if not len(runs):
        return []
    if target:
        runs = runs.having([*map(target.measure, runs)], runs.gaps)
    parts: list[Picture | str] = []
    figures = [(_facets(part, layout), sentence(shared, runs.display_names)) for shared, part in layout.parts(runs)]
    lines = {name: curve for facets, _ in figures for facet in facets for name, curve in facet.curves.items()}
    cells = {name: runs.cell(curve.runs[0]) for name, curve in lines.items()}
    styles = method_styles(runs, cells, axis_names(layout.rows))
    for index, (facets, before) in enumerate(figures, start=1):
        names = list(dict.fromkeys(name for facet in facets for name in facet.curves))
        for kind, count, most in (("lines", len(names), MOST_LINES), ("panels", len(facets), MOST_PANELS)):
            if count > most:
                parts.append(f"{before}{count} {kind} are too many for a figure: it has the first {most}.")
        if facets:
            shown = {name: styles[name] for name in names[:MOST_LINES]}
            parts += _pictures(f"curves-{index}", before, facets[:MOST_PANELS], shown, layout, target)
    return parts


def _pictures(
    name: str, before: str, facets: Sequence[_Facet], names: Mapping[str, int], layout: Layout, target: Target | None
) -> Iterator[Picture]:
    """Yield one figure for each distinct horizontal axis, or for a single panel one figure with all of them."""
    curves = [curve for facet in facets for label, curve in facet.curves.items() if label in names]
    runs = [run for curve in curves for run in curve.runs]
    axes = _distinct_axes(facets, runs)
    has_line = any(facet.target_line(target) is not None for facet in facets)
    details = " ".join([f"{_seeds(curves)}.", *_marks(curves), *_about_target(target if has_line else None)])
    notes = [note for note in collect(runs, {TIME, BYTES}) if SCORE not in note.affects]  # The tables have the others.

    def picture(file: str, xs: Sequence[X], panels: Sequence[Panel], panels_text: str = "") -> Picture:
        against = " and ".join(_spent(x, runs) for x in xs)
        caption = f"{before}{capitalised(curves[0].measured)} against {against}{panels_text}: {details}"
        draw = partial(grid, panels, names=[*names], styles=[*names.values()])
        times = [f"{capitalised(time_text(runs, x))}." for x in xs if x in TIMES]
        own = [note for note in notes if note.affects & quantities(*xs)]
        return Picture(file, " ".join([caption, *times]), draw, own)

    if len(facets) == 1:
        yield picture(name, axes, [facets[0].panel(x, names, "", target) for x in axes])
        return
    each = " and ".join(map(runs[0].display_names.words, axis_names(layout.columns)))
    for x in axes:
        panels = [facet.panel(x, names, facet.title, target) for facet in facets if facet.curves.keys() & names]
        yield picture(f"{name}-{X.TIME if x in TIMES else x}", [x], panels, f", a panel for each {each}")


def _distinct_axes(facets: Sequence[_Facet], drawn: Sequence[Run]) -> list[X]:
    """Return the horizontal axes that are on record, without those that only rescale an earlier one."""
    panels = [[*facet.curves.values()] for facet in facets]
    every = [run for curves in panels for curve in curves for run in curve.runs]

    def is_recorded(x: X) -> bool:
        return shares_axis(every, x) and all(any(run.along(x)) for run in drawn)

    def rescales(x: X, other: X) -> bool:
        return all(repeats(curves, x, other) for curves in panels)

    axes: list[X] = []
    for x in filter(is_recorded, (X.ROUND, time_axis(every), X.BYTES)):
        if not any(rescales(x, earlier) for earlier in axes):
            axes.append(x)
    return axes or [X.ROUND]  # A run has only its first evaluation.


def _seeds(curves: Sequence[Curve]) -> str:
    counts = {len(curve.runs) for curve in curves}
    seeds = f"mean of {max(counts)} seeds{BANDS[default_band(curves)]}" if max(counts) > 1 else "one seed"
    return f"{seeds} (some lines have fewer seeds)" if len(counts) > 1 else seeds


def _marks(curves: Sequence[Curve]) -> Iterator[str]:
    """Yield a sentence for each kind of run that is marked or left out."""
    runs = [run for curve in curves for run in curve.runs]
    left_out = [run for curve in curves for run in curve.left_out]
    if any(run.diverged is not None for run in runs):
        yield "Cross: a run failed or diverged."
    if lost := sum(final(run) in LOST for run in left_out):
        yield f"Runs left out because they diverged, failed or were stopped: {lost}."
    if excluded := sum(run.is_excluded for run in left_out):
        yield f"Degraded runs left out: {excluded}."
    if included := sum(bool(run.degraded) for run in runs):
        yield f"Degraded runs included: {included}."
    for label in counted_labels((run.caveats for run in runs), len(runs)):
        yield f"{capitalised(label)}."
    if early := sum(run.has_ended_early for run in runs):
        yield f"Runs that ended early: {early}."
    if any(curve.common_points < len(curve.rounds) for curve in curves):
        yield f"{capitalised(HELD_TEXT)}."


def _about_target(target: Target | None) -> Iterator[str]:
    if target:
        which = "the panel's target" if isinstance(target, OwnTargets) else f"the target, {target}"
        yield f"Horizontal line: {which}."
        yield "Outlined markers on it: the mean cost of reaching it, unless a seed fell short."


def _spent(x: X, runs: Sequence[Run]) -> str:
    """Return the name of a horizontal axis in a sentence."""
    return {X.ROUND: f"{runs[0].unit}s", X.TIME: "the clock", X.TRAIN: "training time", X.BYTES: "the data moved"}[x]


def _facets(runs: Runs, layout: Layout) -> list[_Facet]:
    """Return the curves of each column, in the order of the rows."""
    facets, names = [], runs.display_names
    for column, values in combinations(runs, layout.columns).items():
        part = [run for run in runs if joined(runs.cell(run), layout.columns) == column]
        curves: dict[str, Curve] = {}
        for row, parts in combinations(runs, layout.rows).items():
            if curve := _line([run for run in part if joined(runs.cell(run), layout.rows) == row]):
                text = names.setting if names.labels or not curve.runs[0].has_settings else names.value
                name = ", ".join(
                    text(*pair) for pair in zip(axis_names(layout.rows), parts, strict=True) if pair[1] != ABSENT
                )
                curves[f"{name} ({row})" if name in curves else name] = _thinned(curve)
        if curves:
            title = sentence(dict(zip(axis_names(layout.columns), values, strict=True)), names).removesuffix(". ")
            facets.append(_Facet(title, curves))
    return facets


def _line(group: Sequence[Run]) -> Curve | None:
    """Return the curve of the runs that one entry of a table counts. Without any, failed runs are drawn and marked."""
    return mean_curve(group).continued() if any(not run.is_excluded for run in group) else None


def _thinned(curve: Curve) -> Curve:
    """Return a curve with about `MOST_POINTS` of its points: also the first, the last and the last common one."""
    count = len(curve.rounds)
    if count <= MOST_POINTS:
        return curve
    evenly = np.linspace(0, count - 1, MOST_POINTS).round().astype(int)
    kept = np.union1d(evenly, [curve.common_points - 1])

    def some(values: Sequence[float]) -> tuple[float, ...]:
        return tuple(values[index] for index in kept) if values else ()

    return replace(
        curve, rounds=tuple(curve.rounds[index] for index in kept), clock=some(curve.clock), values=some(curve.values),
        values_ci=some(curve.values_ci), worst=some(curve.worst),
    )  # fmt: skip
