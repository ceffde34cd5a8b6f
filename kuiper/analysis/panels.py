"""The panels of a picture: lines, bands, marks and axes, whatever their size and whoever names the lines."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from kuiper.analysis.bands import default_band, edges
from kuiper.analysis.clocks import TIMES, time_marks
from kuiper.analysis.curves import Curve, runs_of
from kuiper.analysis.entries import cost_entry
from kuiper.analysis.outcomes import Target
from kuiper.analysis.runs import X
from kuiper.analysis.style import BROKE, ENDS, FAINT, GOES_ON, GREY, HELD, INK, Size, blended, line_style
from kuiper.analysis.units import scale
from kuiper.results.caveats import counted_labels

if TYPE_CHECKING:
    from matplotlib.axes import Axes

BAND = 0.13  # the opacity of a band; half of it with more than `FEW` curves
MARGIN = 1.02  # of the horizontal axis, as a multiple of where the longest line ends
HALF = 50.0  # percent; where percentages are wider apart, the whole axis is drawn
CLOSE = 0.1  # later scores whose range is a smaller part of that with the start would be one flat line beside it
CLOSE_OF_SEVERAL = 0.75  # the same for several curves, which are drawn to be told apart
START = 0.1  # the share of a curve's evaluations that are its start
DECADES = 1000.0  # the largest value over the smallest from which on an axis is logarithmic
APART = 20.0  # the most bytes of a step over the fewest from which on their axis is logarithmic
FEW = 3  # lines that are drawn bold
MOST_MARKERS, MOST_ON_PAPER = 41, 12  # on one line; with more evaluations, only some are marked
HELD_TEXT = "vertical bar: from there on, seeds that have ended keep their last score"

Limits = tuple[float | None, float | None]


@dataclass(frozen=True)
class View:
    """The settings that all panels and texts of a figure share.

    Attributes:
        xlim, ylim: the limits that the user has chosen.
        target: the value at which to draw a horizontal line, on which each curve's mean cost is marked.
        band: one of `BANDS`; None until `of` chooses the default.
        time: the time axis of the figure, which `of` sets; None if it has none.
    """

    xlim: Limits = (None, None)
    ylim: Limits = (None, None)
    target: float | None = None
    band: str | None = None
    time: X | None = None

    def of(self, curves: Sequence[Curve], xs: Iterable[X]) -> View:
        """Complete the view for a figure with these curves and horizontal axes."""
        return replace(self, band=self.band or default_band(curves), time=next((x for x in xs if x in TIMES), None))

    def shows(self, position: float) -> bool:
        """Return True if a position is within `xlim`."""
        low, high = self.xlim
        return (low is None or low <= position) and (high is None or position <= high)


WHOLE = View()


def draw_panel(
    axes: Axes,
    curves: Sequence[Curve],
    x: X,
    size: Size,
    opaque: bool = False,
    styles: Sequence[int] | None = None,
    vertical: tuple[float, float] | None = None,
    view: View = WHOLE,
) -> None:
    """Draw the values of every curve into one panel, with its axes.

    Args:
        opaque: without transparency.
        styles: index of each curve's colour and marker; None: in order.
        vertical: limits of the vertical axis; None: of these curves.
    """
    divisor, label = _unit(curves, x, view.xlim[1])
    low, high = vertical or limits(curves, view, x)
    xs = [[at / divisor for at in curve.along(x)] for curve in curves]
    bold = size if len(curves) <= FEW else Size(size.width, size.font, 0.75 * size.line, 0.85 * size.marker, size.dpi)
    last = max(at[-1] for at in xs)
    for index, curve, at in zip(styles or range(len(curves)), curves, xs, strict=True):
        visible = [view.shows(one) for one in curve.along(x)]
        _line(
            axes,
            curve,
            index,
            at,
            bold,
            opaque,
            (low, high),
            visible,
            view.band,
            BAND if len(curves) <= FEW else BAND / 2,
        )
        if view.target is not None:
            costs = cost_entry(runs_of([curve]), Target(curve.score, view.target), x)
            if costs.mean is not None and view.shows(costs.mean):
                style: dict[str, Any] = line_style(index) | {"markersize": 1.7 * size.marker, "markeredgecolor": INK}
                axes.plot(costs.mean / divisor, view.target, **style, zorder=5, clip_on=False)
                last = max(last, costs.mean / divisor)
    axes.set_xlabel(label)
    left, right = (None if limit is None else limit / divisor for limit in view.xlim)
    if x is X.BYTES and _bytes_are_apart(curves) and (left is None or left > 0):
        first = min(position for at in xs for position in at if position > 0)
        axes.set_xscale("log", nonpositive="mask")
        axes.set_xlim(left or first, right or first * (last / first) ** MARGIN)
    else:
        axes.set_xlim(left or 0, right or MARGIN * max(last, left or 0) or 1)
    if is_logarithmic(curves) and low > 0:
        axes.set_yscale("log")
    axes.set_ylim(low, high)
    format_axes(axes, size, curves[0].score.unit, whole=x is X.ROUND)
    if view.target is not None:
        _target_line(axes, view.target, curves[0].score.unit, size)


def limits(curves: Sequence[Curve], view: View = WHOLE, x: X = X.ROUND) -> tuple[float, float]:
    """Return the limits of the vertical axis: those of the view, or else the region in which the curves differ.

    The start of the curves is left out if it would squeeze the rest together; the lines then come from beyond the axis.
    The start is the initial score of a single curve, and the first tenth of the evaluations of several.
    """
    low, high = _fitted(curves, view, x)
    bottom, top = view.ylim
    span = high - low
    if bottom is not None:
        low, high = bottom, high if high > bottom else bottom + span
    if top is not None:
        low, high = low if low < top else top - span, top
    return low, high


def _fitted(curves: Sequence[Curve], view: View, x: X) -> tuple[float, float]:
    target = [] if view.target is None else [view.target]
    values, later = list(target), list(target)
    for curve in curves:
        shown = [index for index, at in enumerate(curve.along(x)[: _until(curve)]) if view.shows(at)]
        start = math.ceil(START * len(shown)) if len(curves) > 1 else 1
        values += _extremes(curve, shown, view.band)
        later += _extremes(curve, shown[start:] or shown, view.band)
    percent = curves[0].score.unit == "%"
    if not values:
        return 0.0, 100.0 if percent else 1.0
    low, high = min(values), max(values)
    if is_logarithmic(curves):
        means = _means(curves) + [value for value in target if value > 0]
        return 0.7 * min(means), 1.4 * max(means)
    if later and any(len(curve.values) > 2 for curve in curves):
        best, worst = (min, max) if curves[0].score.lower_is_better else (max, min)
        begins_worst = worst(values) != worst(later) and best(values) == best(later)
        if begins_worst and max(later) - min(later) < (CLOSE if len(curves) == 1 else CLOSE_OF_SEVERAL) * (high - low):
            low, high = min(later), max(later)
    if not percent:
        margin = 0.06 * (high - low) or 0.05 * abs(high) or 0.5
        return (0.0 if 0 <= low < 0.25 * (high - low) else low - margin), high + margin
    if high - low > HALF:
        return 0.0, 100.0
    margin = max(0.06 * (high - low), 0.5)
    if low < 0.25 * (high - low):
        low = 0.0
    if 100 - high < 0.1 * (high - low):
        high = 100.0
    return max(low - (margin if low else 0.0), 0.0), min(high + margin, 100.0)


def is_logarithmic(curves: Sequence[Curve]) -> bool:
    """Return True where positive values span so many powers of ten that all but the largest would be one flat line."""
    values = [] if curves[0].score.unit == "%" else _means(curves)
    return min(values, default=0) > 0 and max(values) > DECADES * min(values)


def _bytes_are_apart(curves: Sequence[Curve]) -> bool:
    """Return True where some of the curves would be a vertical line beside the others."""
    per_step = [curve.along(X.BYTES)[-1] / max(curve.rounds[-1], 1) for curve in curves]
    return min(per_step) > 0 and max(per_step) > APART * min(per_step)


def _means(curves: Sequence[Curve]) -> list[float]:
    """All values that are drawn, but for what is beyond a percentage once a run has diverged: it means nothing."""
    return [value for curve in curves for value in curve.values[: _until(curve)] if math.isfinite(value)]


def _until(curve: Curve) -> int:
    """Return how many values of a curve its axis must show."""
    if curve.score.unit == "%":
        return len(curve.values)
    diverged = min((run.diverged for run in curve.runs if run.diverged is not None), default=math.inf)
    return max(1, sum(step < diverged for step in curve.rounds))


def line_width(size: Size, count: int) -> float:
    """Points, of each of `count` lines."""
    return size.line if count <= FEW else 0.75 * size.line


def _extremes(curve: Curve, shown: Sequence[int], band: str | None) -> list[float]:
    """Return the least and the largest finite value of some evaluations of a curve, with the edges of its band."""
    lines = filter(None, [curve.values, curve.worst, *edges(curve.by_seed, band)])
    finite = [line[index] for line in lines for index in shown if math.isfinite(line[index])]
    extremes = [min(finite), max(finite)] if finite else []
    return [min(max(value, 0.0), 100.0) for value in extremes] if curve.score.unit == "%" else extremes


def _line(
    axes: Axes, curve: Curve, index: int, x: Sequence[float], size: Size, opaque: bool, limits: tuple[float, float],
    visible: Sequence[bool], band: str | None, alpha: float,
) -> None:  # fmt: skip
    from matplotlib.patches import Rectangle

    style = line_style(index)
    colour, (bottom, top) = style["color"], limits
    within = [at for at, is_visible in enumerate(visible) if is_visible]
    stride = -(-len(within) // (MOST_MARKERS if size.width is None else MOST_ON_PAPER)) or 1
    below, above = (
        any(sign * value > sign * edge for value in curve.values) for sign, edge in ((-1, bottom), (1, top))
    )
    clip = below or above or not all(visible)
    [line] = axes.plot(
        x, curve.values, **style, zorder=3 + index / 1000, linewidth=size.line, solid_capstyle="round", clip_on=clip,
        markevery=within[::-stride], markersize=size.marker,
        markeredgecolor="white", markeredgewidth=0.1 * size.marker,
    )  # fmt: skip
    if clip and all(visible):  # only at the edges that the line crosses: markers at the others are drawn whole
        lowest, highest = 0 if below else -0.1, 1 if above else 1.1
        line.set_clip_path(Rectangle((-0.1, lowest), 1.2, highest - lowest, transform=axes.transAxes))
    if curve.worst:
        axes.plot(x, curve.worst, color=colour, alpha=0.6, linewidth=0.4 * size.line, zorder=2.5)
    low, high = edges(curve.by_seed, band) if len(curve.runs) > 1 else (curve.worst, curve.values)
    if low and band != "none":
        fill = {"color": blended(colour, alpha)} if opaque else {"color": colour, "alpha": alpha}
        end = _until(curve)
        axes.fill_between(x[:end], low[:end], high[:end], **fill, linewidth=0, zorder=2)
    for marker, index in (mark for mark in _marks(curve) if visible[mark[1]]):
        axes.plot(
            x[index], min(max(curve.values[index], bottom), top), marker, color=colour, zorder=4, clip_on=False,
            markersize=(4 if marker == HELD else 2) * size.marker, markerfacecolor="none",
            markeredgewidth=0.3 * size.marker,
        )  # fmt: skip


def _target_line(axes: Axes, target: float, unit: str, size: Size) -> None:
    """Draw a horizontal line with a tick label of its own, which replaces any label that it would overlap."""
    from matplotlib.ticker import FixedLocator

    axes.axhline(target, color=GREY, linewidth=0.5 * size.line, linestyle=(0, (4, 2)), zorder=2.8)
    usual = axes.yaxis.get_major_formatter()

    def unless_near(value: float, index: float) -> str:
        pixels = abs(axes.transData.transform((1, value))[1] - axes.transData.transform((1, target))[1])
        return "" if pixels < 1.1 * size.font / 72 * axes.figure.dpi else usual(value)

    axes.yaxis.remove_overlapping_locs = False
    axes.yaxis.set_major_formatter(unless_near)
    axes.yaxis.set_minor_locator(FixedLocator([target]))
    axes.yaxis.set_minor_formatter(lambda value, _: f"{value:g} {unit}".rstrip())


def _marks(curve: Curve) -> list[tuple[str, int]]:
    """(marker, index of the evaluation) of where a curve ended before its time, goes on, or diverged."""
    finite = [index for index, score in enumerate(curve.values) if math.isfinite(score)]
    if not finite:
        return []
    marks = []
    broken = [run.diverged for run in curve.runs if run.diverged is not None]
    if broken:
        marks.append((BROKE, next((index for index in finite if curve.rounds[index] >= min(broken)), finite[-1])))
    if curve.common_points < len(curve.rounds) and curve.common_points - 1 in finite:
        marks.append((HELD, curve.common_points - 1))
    if curve.state not in ("SUCCEEDED", ""):
        marks.append((ENDS.get(curve.state, GOES_ON), finite[-1]))
    return list(dict.fromkeys(marks))


def format_axes(axes: Axes, size: Size, unit: str, whole: bool) -> None:
    """Set the ticks and grid lines. With `whole`, the x axis has only integer ticks."""
    from matplotlib.ticker import LogLocator, MaxNLocator, NullLocator

    if axes.get_yscale() == "linear":
        axes.yaxis.set_major_locator(MaxNLocator(6, steps=[1, 2, 2.5, 5, 10]))
        axes.yaxis.set_major_formatter(f"{{x:g}} {unit}".rstrip())
    else:
        axes.yaxis.set_major_locator(LogLocator(numticks=6))
        axes.yaxis.set_major_formatter(lambda value, _: f"{value:g}".replace("e+0", "e").replace("e+", "e"))
        axes.yaxis.set_minor_locator(NullLocator())
    if axes.get_xscale() == "linear":
        axes.xaxis.set_major_locator(MaxNLocator(6, steps=[1, 2, 2.5, 5, 10], integer=whole))
    else:
        axes.xaxis.set_major_locator(LogLocator(numticks=6))
        axes.xaxis.set_major_formatter("{x:g}")
        axes.xaxis.set_minor_locator(NullLocator())
    axes.grid(True, color=FAINT, linewidth=0.4 * size.line)
    axes.set_axisbelow(True)
    axes.tick_params(which="both", length=0, pad=0.6 * size.font, labelsize=size.font)


def _unit(curves: Sequence[Curve], x: X, end: float | None) -> tuple[float, str]:
    """Return the divisor of a horizontal axis's positions, and its label."""
    longest = end or max(curve.along(x)[-1] for curve in curves)
    if x is X.BYTES:
        divisor, unit = scale(longest, "B")
        return divisor, f"Data moved ({unit})"
    if x is X.EPOCH:
        return 1.0, "Epochs"
    if x is X.EPSILON:
        return 1.0, "Epsilon"
    if x is X.ROUND:
        return 1.0, " or ".join(dict.fromkeys(curve.unit for curve in curves)).capitalize()
    return _time_unit(curves, x, longest)


def _time_unit(curves: Sequence[Curve], x: X, longest: float) -> tuple[float, str]:
    """Return the divisor of seconds, and the label of the axis."""
    units = ((86400.0, "days"), (3600.0, "hours"), (60.0, "minutes"))
    divisor, unit = next((each for each in units if longest > 3 * each[0]), (1.0, "seconds"))
    if x is X.WALL:
        return divisor, f"Wall time ({unit})"
    name = "Simulated time" if curves[0].virtual else "Training time" if x is X.TRAIN else "Time"
    return divisor, f"{name} ({unit})"


def named(curve: Curve, view: View = WHOLE) -> str:
    """Return a curve's title, with the marks of its times if these are drawn."""
    parts = [curve.title]
    if view.time:
        parts += counted_labels((time_marks(run, curve.rounds[-1], view.time) for run in curve.runs), len(curve.runs))
    return ", ".join(parts)


def start_note(curves: Sequence[Curve], view: View = WHOLE) -> str:
    """Return a note on lines that begin below or above the axis; "" without any."""
    if view.xlim != (None, None) or view.ylim != (None, None):  # the user has chosen what to leave out
        return ""
    low, high = limits(curves, view)
    beyond = sorted(value for curve in curves if (value := curve.values[0]) < low or value > high)
    if not beyond:
        return ""
    ends = " to ".join(dict.fromkeys(f"{value:.3g}" for value in (beyond[0], beyond[-1])))
    side = "above" if curves[0].score.lower_is_better else "below"
    return f"begins at {ends} {curves[0].score.unit}".rstrip() + f", {side} the axis"


def marks_note(curves: Sequence[Curve]) -> str:
    """Return the meaning of the marks of a picture; "" without any."""
    shown = {marker for curve in curves for marker, _ in _marks(curve)}
    words = {BROKE: "cross: failed or diverged", ENDS["STOPPED"]: "square: stopped", GOES_ON: "circle: not ended"}
    words[HELD] = HELD_TEXT
    return ", ".join(word for marker, word in words.items() if marker in shown)
