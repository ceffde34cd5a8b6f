"""The layout of a picture for a screen: a title above, and each line named at its end."""

import math
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from kuiper.analysis.bands import edges
from kuiper.analysis.curves import Curve
from kuiper.analysis.headline import SEPARATOR, headline
from kuiper.analysis.panels import MARGIN, WHOLE, View, draw_panel, named
from kuiper.analysis.runs import X
from kuiper.analysis.style import GREY, INK, SCREEN, line_style

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure
    from matplotlib.text import Text

# Inches, of a picture for a screen: the least size of a panel, and the margins. It grows with the labels.
EDGE, PANEL, GUTTER, TALL, ABOVE, BELOW = 0.65, 3.15, 0.3, 2.8, 0.85, 0.55
LEADER = 0.45  # from the right panel to the labels
LABEL = 28  # characters of a line of a label
LINE = 0.175  # inches, of such a line
BESIDE = 2.0  # inches that a score and a name may take side by side; longer ones stand one below the other
LABELS_SHARE = 0.25  # the most of the figure's width that the labels take
SLACK = 1.03  # a text is drawn up to so many times as wide as it is measured


def for_screen(
    curves: Sequence[Curve], shown: Sequence[X], opaque: bool, view: View = WHOLE, styles: Sequence[int] = ()
) -> Figure:
    """A title above, and each line named at its end."""
    from matplotlib.backends.backend_agg import FigureCanvasAgg
    from matplotlib.figure import Figure

    view, styles = view.of(curves, shown), styles or range(len(curves))
    figure = Figure(figsize=(10, 4), facecolor="white")
    FigureCanvasAgg(figure)  # Without a canvas, each text that is measured keeps a bitmap of the whole figure.
    panels = figure.subplots(1, len(shown), sharey=True, squeeze=False)[0]
    for axes, x in zip(panels, shown, strict=True):
        draw_panel(axes, curves, x, SCREEN, opaque, styles, view=view)
    title, subtitle = headline(curves, view=view)
    if any("±" in _end(curve, view.band) for curve in curves):
        subtitle += f"{SEPARATOR}±: {'standard deviation' if view.band == 'std' else '95 % confidence interval'}"
    head = [
        figure.text(0, 0, title, fontsize=13.5, fontweight="bold", va="top"),
        figure.text(0, 0, subtitle, fontsize=9.5, color=GREY, va="top"),
    ]
    labels = _Labels.of(figure, curves, view)

    gutters, right = GUTTER * (len(shown) - 1), LEADER + labels.width + 0.2
    least = EDGE + PANEL * len(shown) + gutters + right
    width = max(least, right / LABELS_SHARE, 0.4 + SLACK * _inches(head[0]))
    panel = (width - EDGE - gutters - right) / len(shown)
    lines = textwrap.wrap(subtitle, int((width - 0.4) / (SLACK * _inches(head[1])) * len(subtitle)))
    head[1].set_text("\n".join(lines))
    above = ABOVE + LINE * (len(lines) - 1)
    tall = max(TALL, panel / 2, labels.height * len(curves))
    height = above + tall + BELOW

    figure.set_size_inches(width, height)
    figure.subplots_adjust(
        left=EDGE / width, right=1 - right / width, wspace=GUTTER / panel,
        bottom=BELOW / height, top=1 - above / height,
    )  # fmt: skip
    for text, below_top in zip(head, (0.14, 0.45), strict=True):
        text.set_position((0.2 / width, 1 - below_top / height))
    _name_lines(panels[-1], curves, shown[-1], labels, (panel, tall), styles)
    return figure


@dataclass(frozen=True)
class _Labels:
    """The last score and the name of each line. Sizes are in inches.

    Attributes:
        width, height: of the largest label.
        indent: of a name beside its score; 0 if the names stand below the scores.
    """

    scores: Sequence[Text]
    names: Sequence[Text]
    width: float
    height: float
    indent: float

    @classmethod
    def of(cls, figure: Figure, curves: Sequence[Curve], view: View) -> _Labels:
        """Add the texts to a figure, and measure them."""
        if len(curves) > 1 and all(run.has_ended_early for curve in curves for run in curve.runs):
            curves = [curve.without_early_ends() for curve in curves]  # The subtitle says so for all.
        names = [figure.text(0, 0, _wrapped(named(curve, view))) for curve in curves]
        scores = [figure.text(0, 0, _end(curve, view.band), fontweight="bold") for curve in curves]
        name_width, score_width = max(map(_inches, names)), max(map(_inches, scores))
        height = LINE * max(1 + text.get_text().count("\n") for text in names)
        if score_width + name_width <= BESIDE:
            return cls(scores, names, score_width + 0.08 + name_width, height, score_width + 0.08)
        return cls(scores, names, max(score_width, name_width), height + 1.3 * LINE, 0.0)


def _wrapped(name: str) -> str:
    """Break a long name into lines. Its remarks begin a new line, unless that makes it taller."""
    label, bracket, remarks = name.partition(" (")
    apart = [*textwrap.wrap(label, LABEL), *textwrap.wrap(bracket.lstrip() + remarks, LABEL)]
    return "\n".join(apart) if len(apart) <= len(textwrap.wrap(name, LABEL)) else textwrap.fill(name, LABEL)


def spread(wanted: Sequence[float], gap: float, low: float, high: float) -> list[float]:
    """Positions at least `gap` apart within [low, high], each as near as possible to what it wanted.

    Least squares: after subtracting the gaps it is an isotonic regression, solved by pooling
    neighbours that are out of order. Where they cannot all fit, the gap shrinks.

    Returns:
        Positions in the order of `wanted`.
    """
    if len(wanted) > 1:
        gap = min(gap, (high - low) / (len(wanted) - 1))
    order = sorted(range(len(wanted)), key=lambda index: (wanted[index], -index))
    pools: list[list[float]] = []  # [mean, members]
    for rank, index in enumerate(order):
        pools.append([wanted[index] - rank * gap, 1])
        while len(pools) > 1 and pools[-2][0] >= pools[-1][0]:
            mean, members = pools.pop()
            pools[-1][0] = (pools[-1][0] * pools[-1][1] + mean * members) / (pools[-1][1] + members)
            pools[-1][1] += members
    flat = [mean for mean, members in pools for _ in range(int(members))]
    ceiling = high - gap * (len(wanted) - 1)
    positions = [0.0] * len(wanted)
    for rank, index in enumerate(order):
        positions[index] = min(max(flat[rank], low), ceiling) + rank * gap
    return positions


def _end(curve: Curve, band: str | None) -> str:
    """Return the value of a curve's last point, with the spread that the band shows."""
    mean = curve.values[-1]
    if not math.isfinite(mean):
        return "no number"
    form, unit = (".1f", " %") if curve.score.unit == "%" else (".3g", curve.score.unit)
    low, high = edges(curve.by_seed[:, -1:], band)
    if low and band == "range":
        return f"{mean:{form}}{unit} ({low[0]:{form}} to {high[0]:{form}})"
    half = f" ± {high[0] - mean:{form}}" if high else ""
    return f"{mean:{form}}{half}{unit}"


def _name_lines(
    axes: Axes, curves: Sequence[Curve], x: X, labels: _Labels, size: tuple[float, float], styles: Sequence[int]
) -> None:
    """To the right of the panel: each line's marker, last score and name, tied to the line's end.

    The tie of a line that ends before the panel does begins at the panel's edge: within it would look like data. One
    without a number has none.

    Args:
        x: of the panel.
        size: its width and height in inches.
    """
    inch = 1 / size[0]  # in the panel's own coordinates, where 1 is its right edge
    scale = math.log if axes.get_yscale() == "log" else float
    low, high = map(scale, axes.get_ylim())
    reached = [curve.along(x)[_last(curve)] for curve in curves]
    longest = max(curve.along(x)[-1] for curve in curves)
    ends_at = [1 / MARGIN if each == longest > 0 else 1.0 for each in reached]
    lasts = [
        min(max((scale(curve.values[_last(curve)]) - low) / (high - low), 0.0), 1.0)
        if math.isfinite(curve.values[_last(curve)])
        else 0.0
        for curve in curves
    ]
    heights = spread(lasts, gap=labels.height / size[1], low=(labels.height - LINE) / size[1] + 0.015, high=0.985)
    for index, (curve, last, y) in enumerate(zip(curves, lasts, heights, strict=True)):
        style = line_style(styles[index])
        corners = [ends_at[index], 1 + 0.08 * inch, 1 + (LEADER - 0.2) * inch]
        tied = "-" if math.isfinite(curve.values[_last(curve)]) else "none"
        axes.plot(
            [*corners, 1 + (LEADER - 0.12) * inch], [last, last, y, y], **{**style, "linestyle": tied}, linewidth=0.8,
            markevery=[3], transform=axes.transAxes, clip_on=False, markersize=6.0, markeredgecolor="white",
            markeredgewidth=0.5,
        )  # fmt: skip
        top = y + 0.4 * LINE / size[1]
        name_top = top if labels.indent else top - LINE / size[1]
        place = {"va": "top", "transform": axes.transAxes}
        labels.scores[index].set(x=1 + LEADER * inch, y=top, color=style["color"], **place)
        labels.names[index].set(x=1 + (LEADER + labels.indent) * inch, y=name_top, color=INK, **place)


def _last(curve: Curve) -> int:
    """Index of the last score that is a number; 0 where none is."""
    return next((index for index in reversed(range(len(curve.values))) if math.isfinite(curve.values[index])), 0)


def _inches(text: Text) -> float:
    figure = text.get_figure()
    return text.get_window_extent().width / figure.dpi if figure else 0.0
