"""The layout of a picture for a screen: a title above, and each line named at its end."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kuiper.analysis.bands import edges
from kuiper.analysis.curves import Curve
from kuiper.analysis.headline import headline
from kuiper.analysis.panels import MARGIN, WHOLE, View, draw_panel, named
from kuiper.analysis.runs import X
from kuiper.analysis.style import GREY, INK, SCREEN, line_style

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure
    from matplotlib.text import Text

# Inches, of a picture for a screen: its panels keep their size, and it grows with the labels.
EDGE, PANEL, GUTTER, TALL, ABOVE, BELOW = 0.65, 3.15, 0.3, 2.8, 0.85, 0.55
LEADER = 0.45  # from the right panel to the marker
LABEL = 44  # characters of a line of a label
LINE = 0.175  # inches, of such a line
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
    head = [
        figure.text(0, 0, title, fontsize=13.5, fontweight="bold", va="top"),
        figure.text(0, 0, subtitle, fontsize=9.5, color=GREY, va="top"),
    ]
    names = [figure.text(0, 0, textwrap.fill(named(curve, curves, view), LABEL)) for curve in curves]
    ends = [figure.text(0, 0, _end(curve, view.band), fontweight="bold") for curve in curves]
    scores = LEADER + 0.13 + max(_inches(text) for text in ends)
    labels = scores + 0.08 + max(_inches(text) for text in names)
    gap = LINE * (1 + max(text.get_text().count("\n") for text in names))
    tall = max(TALL, gap * len(curves))
    inner = PANEL * len(shown) + GUTTER * (len(shown) - 1)
    width = max(EDGE + inner + labels + 0.2, 0.4 + SLACK * _inches(head[0]))
    lines = textwrap.wrap(subtitle, int((width - 0.4) / (SLACK * _inches(head[1])) * len(subtitle)))
    head[1].set_text("\n".join(lines))
    above = ABOVE + LINE * (len(lines) - 1)
    height = above + tall + BELOW
    figure.set_size_inches(width, height)
    figure.subplots_adjust(
        left=EDGE / width, right=(EDGE + inner) / width, wspace=GUTTER / PANEL,
        bottom=BELOW / height, top=1 - above / height,
    )  # fmt: skip
    for text, below_top in zip(head, (0.14, 0.45), strict=True):
        text.set_position((0.2 / width, 1 - below_top / height))
    _name_lines(panels[-1], curves, shown[-1], names, ends, scores, gap / tall, styles)
    return figure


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
    axes: Axes, curves: Sequence[Curve], x: X, names: Sequence[Text], ends: Sequence[Text],
    scores: float, gap: float, styles: Sequence[int],
) -> None:  # fmt: skip
    """To the right of the panel: each line's marker, last score and name, tied to the line's end.

    The tie of a line that ends before the panel does begins at the panel's edge: within it would look like data. One
    without a number has none.

    Args:
        x: of the panel.
        scores: inches from the panel to where the scores end.
        gap: between names, as a part of the panel's height.
    """
    inch = 1 / PANEL  # in the panel's own coordinates, where 1 is its right edge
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
    heights = spread(lasts, gap=gap, low=0.015, high=0.985)
    for index, (curve, last, y) in enumerate(zip(curves, lasts, heights, strict=True)):
        style = line_style(styles[index])
        corners = [ends_at[index], 1 + 0.08 * inch, 1 + (LEADER - 0.12) * inch]
        tied = "-" if math.isfinite(curve.values[_last(curve)]) else "none"
        axes.plot(
            [*corners, 1 + LEADER * inch], [last, last, y, y], **{**style, "linestyle": tied}, linewidth=0.8,
            markevery=[3], transform=axes.transAxes, clip_on=False, markersize=6.0, markeredgecolor="white",
            markeredgewidth=0.5,
        )  # fmt: skip
        position = {"y": y, "va": "center", "transform": axes.transAxes}
        ends[index].set(x=1 + scores * inch, ha="right", color=style["color"], **position)
        names[index].set(x=1 + (scores + 0.08) * inch, color=INK, **position)


def _last(curve: Curve) -> int:
    """Index of the last score that is a number; 0 where none is."""
    return next((index for index in reversed(range(len(curve.values))) if math.isfinite(curve.values[index])), 0)


def _inches(text: Text) -> float:
    figure = text.get_figure()
    return text.get_window_extent().width / figure.dpi if figure else 0.0
