"""The figure of a comparison: which curves it has, their names and their panels."""

import math
import os
import sys
from collections import Counter
from collections.abc import Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from kuiper.analysis.bands import BANDS
from kuiper.analysis.breakdown import Breakdown
from kuiper.analysis.cells import ATTACK, SEED
from kuiper.analysis.clocks import require_one_clock, shares_axis, time_axis, time_marks
from kuiper.analysis.curves import Curve, average, mean_curve, repeats, runs_of, shared_score
from kuiper.analysis.entries import score_named
from kuiper.analysis.grid import Panel, grid
from kuiper.analysis.headline import caption
from kuiper.analysis.labels import differing_keys
from kuiper.analysis.layouts import for_screen
from kuiper.analysis.method_styles import method_styles
from kuiper.analysis.notes import merged, quantities
from kuiper.analysis.outcomes import COSTS, parse_target
from kuiper.analysis.panels import Limits, View, named
from kuiper.analysis.plot import check_output, for_notebook, save
from kuiper.analysis.runs import X, read_json
from kuiper.analysis.scored_models import model_notes
from kuiper.analysis.study import Cell, Runs, notes_on, selection_notes
from kuiper.analysis.style import SIZES, Width, styled
from kuiper.analysis.tuning import choose
from kuiper.errors import UsageError
from kuiper.results.display_names import ABSENT, METHOD, DisplayNames
from kuiper.results.notes import CURVES, Note, facts_and_advice

if TYPE_CHECKING:
    from matplotlib.figure import Figure

X_AXES = {x.value: x for x in X if x is not X.TRAIN} | {"time": X.TRAIN, "clock": X.TIME, "step": X.ROUND}


class Drawing(NamedTuple):
    """A figure, its caption and its notes.

    Attributes:
        listed: the curves of the first metric, for a table beside the figure.
        is_drawn: for each of these, False if tuning has left it out of the figure.
    """

    figure: Figure
    caption: str
    notes: list[Note]
    listed: Sequence[Curve]
    is_drawn: Sequence[bool] = ()


def plot(
    runs: Runs,
    *,
    x: str | None = None,
    y: str | Sequence[str] = (),
    panels: str | None = None,
    target: float | str | None = None,
    best_so_far: bool = False,
    xlim: Limits = (None, None),
    ylim: Limits = (None, None),
    width: str | None = None,
    output: str | Path | None = None,
    band: str | None = None,
    worst_over: str | None = None,
) -> Figure:
    """Plot learning curves as the `plot` subcommand does, and return the Matplotlib figure. Notes go to stderr.

    Args:
        x: time, clock, step, round, wall, bytes, epoch or epsilon. By default steps, and time too if it shows
            something else and there is room. Time is `train_clock` if all runs have it, else `clock`.
            A numeric axis of the runs, such as num_byzantine, plots the final score against it.
        y: one or more recorded metrics. By default the primary metric.
        panels: an axis of the runs. Each of its values gets a panel. By default the attacks do, if methods are
            compared under several.
        target: the value at which to draw a horizontal line, in percent for an accuracy.
        best_so_far: plot each run's best value up to each evaluation.
        xlim, ylim: (low, high), either of which may be None. Time is in seconds and traffic in bytes.
        width: column or page, for a paper. By default the figure is for a screen and has a title.
        output: also write the figure to this .png, .pdf, .svg or .eps file.
        band: ci (the 95% confidence interval), std, range or none. By default ci, or range if a curve has two seeds.
        worst_over: an axis such as attack, over which each seed's worst run counts. It needs an axis as `x`.

    Raises:
        UsageError: there is no such axis or metric, the runs do not compare, or the limits hold no evaluation.
    """
    if not isinstance(runs, Runs):
        raise UsageError(f"cannot plot {runs!r}", "load the runs first: plot(load('NAME'))")
    for name, value, known in (("width", width, list(Width)), ("band", band, list(BANDS))):
        if value is not None and value not in known:
            raise UsageError(f"{name} is {value!r}", f"choose one of {', '.join(known)}")
    metrics = list(y) if isinstance(y, Iterable) and not isinstance(y, str) else [] if y is None else [y]
    texts = {"x": x, "worst_over": worst_over, "panels": panels, "output": output}
    for name, given in (*texts.items(), *(("y", metric) for metric in metrics)):
        if not isinstance(given, str | os.PathLike | None):
            raise UsageError(f"{name} is {given!r}, and must be a string", "write its name in quotes")
    if not any(run.rounds for run in runs):
        raise UsageError("no run has an evaluation to plot", "wait for the first one")
    view = View(as_limits("xlim", xlim), as_limits("ylim", ylim), band=band)
    if is_setting(x, worst_over, best_so_far):
        return for_notebook(plot_setting(runs, str(x), metrics, worst_over, panels, view, target, width, output)[0])
    numbers = [average([run.measuring(name, run._primary) for run in runs if run.rounds]) for name in metrics] or [
        average(runs)
    ]
    goal = None if target is None else parse_target(target, shared_score(numbers[0]), "target=")
    drawing = draw_comparison(
        runs, numbers, x=X_AXES[x] if x else None, panels=panels, view=replace(view, target=goal),
        best_so_far=best_so_far, width=Width(width) if width else None, output=Path(output) if output else None,
    )  # fmt: skip
    for note in drawing.notes:
        print(f"note: {note}", file=sys.stderr)
    return for_notebook(drawing.figure)


def is_setting(x: str | None, worst_over: str | None, best_so_far: bool) -> bool:
    """Return True if `x` is no axis of learning curves, and refuse the options that do not apply to it."""
    of_curves = x is None or x in X_AXES
    if of_curves and worst_over:
        raise UsageError("the worst case needs a setting on the x axis", "name one, as in --x num_byzantine")
    if best_so_far and not of_curves:
        raise UsageError(f"--best-so-far needs learning curves, and x is {x!r}", "use a metric such as --y best_top_1")
    return not of_curves


def plot_setting(
    runs: Runs, x: str, metrics: Sequence[str], worst_over: str | None, panels: str | None, view: View,
    target: float | str | None, width: str | None, output: str | Path | None,
) -> tuple[Figure, Breakdown]:  # fmt: skip
    """Plot final scores against a setting, with the arguments of `plot`. Notes go to stderr."""
    if target is not None:
        score = score_named(next((name for name in metrics[:1] if name not in COSTS), None), runs.score)
        view = replace(view, target=parse_target(target, score))
    made, size = Breakdown(runs, x, metrics, worst_over, panels, view), Width(width) if width else None
    points = [point for lines in made.lines(made.tables[0]).values() for line in lines.values() for point in line]
    _check_limits(view, len(metrics), [at for at, _ in points], [y for _, one in points for y in one.values.values()])
    with styled(SIZES[size]):
        figure = made.draw(size)
    if output:
        check_output(Path(output))
        save(figure, Path(output), size)
    for note in dict.fromkeys(note for table in made.tables for note in table.notes):
        print(f"note: {note}", file=sys.stderr)
    return figure, made


def as_limits(name: str, given: Any) -> Limits:
    """Read the limits of an axis from a pair, or from a text such as `0,100` or `90,`.

    Raises:
        UsageError: they are not two numbers, each finite or left out.
    """
    with suppress(TypeError, ValueError):
        parts = given.split(",") if isinstance(given, str) else (None, None) if given is None else given
        low, high = (None if part in (None, "") else float(part) for part in parts)
        if all(math.isfinite(limit or 0) for limit in (low, high)):
            return low, high
    raise UsageError(f"{name} is {given!r}, and must be two numbers", "give the lower and the upper limit: 90,100")


def draw_comparison(
    runs: Runs,
    numbers: Sequence[Sequence[Curve]],
    *,
    x: X | None,
    panels: str | None,
    view: View,
    best_so_far: bool,
    width: Width | None,
    output: Path | None,
    beside: Sequence[str] = (),
) -> Drawing:
    """Draw the curves of one or more metrics, and write the figure to `output` if there is one.

    Args:
        runs: gives the axes, the tuning and the labels.
        numbers: the curves of each metric.
        beside: values that the caller shows with the figure, and also needs the notes on.
    """
    if output:
        check_output(output)
    time = time_axis(runs_of(numbers[0]))
    x = time if x is X.TRAIN else x
    _check_options(runs, numbers, x, panels, view)

    shown = _select(runs, numbers, panels)
    is_named_by_axes = bool(panels) or _needs_axis_names(runs, shown)
    listed = with_names(numbers[0], runs) if is_named_by_axes else numbers[0]
    xs = [x] if x else _default_xs(shown, panels, time, width)
    panels = panels or _default_panels(shown)
    drawn = _lines(shown, panels, is_named_by_axes, best_so_far)
    view = view.of(drawn[0], xs)

    opaque = output is not None and output.suffix.lower() == ".eps"
    figure = _draw(drawn, shown.runs, xs, panels, view, width, opaque)
    if output:
        save(figure, output, width)
    text, notes = _explain(drawn, shown, view, [*xs, *beside])
    notes = [note for note in notes if (panels, note.code) != ("dataset", "different data")]
    keys = {*map(_key, shown.numbers[0])}
    return Drawing(figure, text, notes, listed, [_key(curve) in keys for curve in listed])


class _Selection(NamedTuple):
    """The runs at the tuned values, their curves for each metric, and the notes on that selection."""

    runs: Runs
    numbers: list[list[Curve]]
    notes: list[Note]
    leaves_out_curves: bool


def _select(runs: Runs, numbers: Sequence[Sequence[Curve]], panels: str | None) -> _Selection:
    shown = _at_tuned_values(runs, panels)
    cells = _cells(shown)
    kept = [[curve for curve in curves if _key(curve) in cells] for curves in numbers]
    notes = [note for note in selection_notes(shown) if note not in selection_notes(runs)]
    return _Selection(shown, kept, notes, len(kept[0]) < len(numbers[0]))


def _needs_axis_names(runs: Runs, shown: _Selection) -> bool:
    """Return True if the curves' own labels would name tuned values or derived defaults, or miss the spec's labels."""
    differing = {key.partition(".")[0] for key in differing_keys([curve.config for curve in shown.numbers[0]])}
    derived = differing - {SEED, *(axis.partition(".")[0] for axis in runs.axes)}
    return bool(METHOD in runs.axes or shown.notes or shown.leaves_out_curves or runs.display_names.labels or derived)


def _default_panels(shown: _Selection) -> str | None:
    """Return the attack if methods are compared under several, or else the dataset for named methods.

    A lone baseline without an attack needs no panel.
    """
    cells = _cells(shown.runs)
    for axis in (ATTACK, "dataset") if METHOD in shown.runs.axes else (ATTACK,):
        per_value = Counter(cells[_key(curve)].get(axis) for curve in shown.numbers[0])
        compared = sum(count > 1 for count in per_value.values())
        if compared > 1 or (compared and len(per_value) > 2):
            return axis
    return None


def _lines(shown: _Selection, panels: str | None, is_named_by_axes: bool, best_so_far: bool) -> list[list[Curve]]:
    """Return the curves of each metric as they are drawn."""
    runs, cells = shown.runs, _cells(shown.runs)

    def position(curve: Curve) -> list[int]:
        return [runs.axes[axis].index(value) for axis, value in cells[_key(curve)].items()]

    lines = []
    for curves in filter(None, shown.numbers):
        if is_named_by_axes or panels:
            curves = with_names(sorted(curves, key=position), runs, panels, runs.display_names)
        if best_so_far:
            curves = [*map(_best_so_far, curves)]
        lines.append([curve.continued() for curve in curves])
    return lines


def _draw(
    numbers: Sequence[Sequence[Curve]], runs: Runs, xs: Sequence[X], panels: str | None, view: View,
    width: Width | None, opaque: bool,
) -> Figure:  # fmt: skip
    styles = _styles(numbers, runs, panels)
    with styled(SIZES[width]):
        if panels or width or len(numbers) > 1 or view.xlim != (None, None):
            parts, names = _panels(numbers, runs, panels, xs, view, styles)
            return grid(parts, width, opaque, names, view, [*styles.values()])
        own = [*styles.values()] if len(styles) == len(numbers[0]) else []  # Labels may be equal.
        return for_screen(numbers[0], xs, opaque, view, own)


def _explain(
    numbers: Sequence[Sequence[Curve]], shown: _Selection, view: View, other_values: Sequence[str]
) -> tuple[str, list[Note]]:
    """Return the caption, and the notes on the metrics and on the other values that are shown."""
    measured = ", ".join(curves[0].measured for curves in numbers)
    facts, _ = facts_and_advice(shown.notes[:1])
    text = " ".join([caption(numbers[0], measured, view), *facts])
    affected = {CURVES, *quantities(*other_values, *(curves[0].score.name for curves in numbers))}
    on_models = [note for curves in numbers for note in model_notes(shown.runs, curves[0].score.name)]
    return text, merged([*notes_on(shown.runs, affected), *on_models, *shown.notes])


def _default_xs(shown: _Selection, panels: str | None, time: X, width: Width | None) -> list[X]:
    """Return the default horizontal axes, without time if it would show the same comparison as steps."""
    if panels or len(shown.numbers) > 1 or not shares_axis(runs_of(shown.numbers[0]), time):
        return [X.ROUND]
    curves, xs = shown.numbers[0], [time] if width is Width.COLUMN else [time, X.ROUND]
    if len(xs) == 1 or len(curves) == 1 or any(map(time_marks, runs_of(curves))):
        return xs
    return [X.ROUND] if repeats(curves, *xs) else xs


def with_names(
    curves: Sequence[Curve], runs: Runs, panels: str | None = None, names: DisplayNames | None = None
) -> list[Curve]:
    """Name curves by their values on the axes of `runs`, with the spec's labels.

    Args:
        panels: an axis that the names leave out, with those that it determines.
        names: in place of the labels of `runs`.
    """
    names, cells = names or DisplayNames(runs.display_names.labels), _cells(runs)

    def varies_in_a_panel(axis: str) -> bool:
        # Where methods have names, a value that one of them does not know tells nothing apart.
        known = [cell for cell in cells.values() if METHOD not in cell or cell.get(axis) != ABSENT]
        pairs = {(cell.get(panels or ""), cell.get(axis)) for cell in known}
        return len(pairs) > len({panel for panel, _ in pairs})

    axes = [axis for axis in runs.axes if axis != SEED and varies_in_a_panel(axis)]
    words = [axis.rpartition(".")[2] for axis in axes]
    short = {axis: word if words.count(word) == 1 else axis for axis, word in zip(axes, words, strict=True)}
    studied = {axis for run in runs for axis in read_json(run.folder / "job.json").get("cell") or ()}
    found = []
    for curve in curves:
        cell = cells.get(_key(curve), {})
        # Separate jobs may differ in a second key by accident, which a reader must see.
        shown = names.needed(axes, cell, cells.values()) if studied.issuperset(axes) else axes
        label = ", ".join(
            names.setting(axis, cell[axis], short[axis]) for axis in shown if cell.get(axis, ABSENT) != ABSENT
        )
        found.append(replace(curve, label=label if label or panels else curve.label))
    return found


def _check_options(runs: Runs, numbers: Sequence[Sequence[Curve]], x: X | None, panels: str | None, view: View) -> None:
    shared_score(numbers[0])
    if panels == SEED:
        raise UsageError("the seeds of a configuration share one curve", "choose another axis for the panels")
    if panels:
        runs.check_axis(panels)
    require_one_clock(runs_of(numbers[0]), x or X.ROUND)
    if view.xlim != (None, None) and x is None:
        raise UsageError("xlim needs to know its x axis", "choose one, as in --x step")
    xs = [at for curve in numbers[0] for at in curve.along(x or X.ROUND)]
    _check_limits(view, len(numbers), xs, [value for curve in numbers[0] for value in curve.values])


def _check_limits(view: View, metrics: int, xs: Sequence[float], ys: Sequence[float]) -> None:
    if view.ylim != (None, None) and metrics > 1:
        raise UsageError("ylim cannot apply to several metrics", "plot one metric at a time")
    for name, (low, high), drawn in (("xlim", view.xlim, xs), ("ylim", view.ylim, ys)):
        if (values := [*filter(math.isfinite, drawn)]) and (low, high) != (None, None):
            low, high = -math.inf if low is None else low, math.inf if high is None else high
            if not (low < high and low < max(values) and min(values) < high):
                message = f"{name} from {low:g} to {high:g} shows nothing"
                raise UsageError(message, f"the values are between {min(values):g} and {max(values):g}")


def _at_tuned_values(runs: Runs, panels: str | None) -> Runs:
    """Return the runs that a table shows. While a study runs, or if nothing can be chosen, return all."""
    if not runs.tune or runs.tune["over"] == panels or any(run.state in ("QUEUED", "RUNNING") for run in runs):
        return runs.without_chosen([panels])
    chosen = choose(runs)[0]
    return chosen if any(run.rounds for run in chosen) else runs


def _styles(numbers: Sequence[Sequence[Curve]], runs: Runs, panels: str | None) -> dict[str, int]:
    """Return the style of the curves of each name."""
    cells = _cells(runs)
    axes = [axis for axis in runs.axes if axis != SEED and not runs.is_bound(axis, [panels] if panels else [])]
    lines = {curve.label: cells[_key(curve)] for curves in numbers for curve in curves}
    return method_styles(runs, lines, axes)


def _panels(
    numbers: Sequence[Sequence[Curve]], runs: Runs, axis: str | None, xs: Sequence[X], view: View,
    styles: Mapping[str, int],
) -> tuple[list[Panel], list[str]]:  # fmt: skip
    """Return the panels and the entries of the legend. Curves with one name have the same style in all panels."""
    cells, names = _cells(runs), runs.display_names
    titles = {value: names.setting(axis, value) for value in runs.axes[axis]} if axis else {"": ""}
    remarks: dict[str, list[str]] = {label: [] for label in styles}
    panels = []
    for curves in numbers:
        for value, title in titles.items():
            own = [curve for curve in curves if not axis or cells[_key(curve)].get(axis) == value]
            panels += [Panel(own, x, title, [styles[curve.label] for curve in own]) for x in xs if own]
            for curve in own if curves is numbers[0] else ():
                # The caption counts the early ends, which are the rule with stop_at and would fill the legend.
                plain = replace(curve.without_early_ends(), label="")
                if remark := named(plain, view).strip(" ,").replace("(", "").replace(")", ""):
                    remarks[curve.label].append(f"{title}: {remark}" if title else remark)
    if axis:
        panels.sort(key=lambda panel: xs.index(panel.x))
    return panels, [f"{label} ({'; '.join(said)})".lstrip() if said else label for label, said in remarks.items()]


def _key(curve: Curve) -> Hashable:
    """Return the key of a curve in `_cells`."""
    return curve.runs[0].key


def _cells(runs: Runs) -> dict[Hashable, Cell]:
    return {run.key: runs.cell(run) for run in runs}


def _best_so_far(curve: Curve) -> Curve:
    """Return the mean over the runs of each run's best value so far. A value after divergence is never the best."""
    runs = []
    for run in curve.runs:
        valid = set(run.before_divergence)
        values = [value if index in valid else math.nan for index, value in enumerate(run.values)]
        best = accumulate(values, lambda *pair: curve.score.best(pair))
        runs.append(replace(run, values=tuple(best), worst=(), measured=f"best {run.measured} so far"))
    return replace(mean_curve(runs), label=curve.label, left_out=curve.left_out, config=curve.config)
