"""Panels in a fixed width, with the names of the lines below: for a paper, a report, or several numbers at once."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from kuiper.analysis.curves import Curve
from kuiper.analysis.headline import capitalised, headline
from kuiper.analysis.panels import draw_panel, limits, line_width, named
from kuiper.analysis.runs import X
from kuiper.analysis.style import GREY, INK, SIZES, Size, Width, line_style

if TYPE_CHECKING:
    from matplotlib.figure import Figure
    from matplotlib.lines import Line2D


@dataclass(frozen=True)
class Panel:
    """Curves of one number, and what they are drawn against.

    Attributes:
        title: above the panel.
        styles: index of each curve's colour and marker; None: in order.
    """

    curves: Sequence[Curve]
    x: X
    title: str = ""
    styles: Sequence[int] | None = None


SCREEN_WIDTH = 10.0  # inches, of several numbers on a screen
TALL = 2.35  # inches, of a row of panels with its labels
NARROWEST = 2.1  # inches, of a panel
LABEL = 26  # characters of a line of an axis's label
WIDE = 0.6  # of a letter, as a part of the font's size; most are narrower


def grid(
    panels: Sequence[Panel], width: Width | None, opaque: bool = False, names: Sequence[str] | None = None
) -> Figure:
    """Draw panels beside and below one another.

    Args:
        panels: each with the same configurations in the same order, or with `styles` and `names`.
        width: None: for a screen, with a title.
        opaque: without transparency.
        names: of the lines, by their style; None: as the first panel's curves are called.
    """
    from matplotlib.figure import Figure

    size = SIZES[width]
    wide = size.width or SCREEN_WIDTH
    columns = min(len(panels), max(1, int(wide / NARROWEST)))
    rows = -(-len(panels) // columns)
    columns = -(-len(panels) // rows)
    first = panels[0].curves
    figure = Figure(figsize=(wide, TALL * rows), facecolor="white", layout="constrained")
    above = 0.0 if width else _title(figure, panels, wide)
    lines = names or [named(curve, first) for curve in first]
    below = _legend(figure, lines, size, wide) if any(lines) else 0.0
    height = TALL * rows + above + below
    figure.set_size_inches(wide, height)
    pad = 0.04
    engine = figure.get_layout_engine()
    assert engine is not None
    engine.set(  # type: ignore[call-arg]
        w_pad=pad, h_pad=pad, wspace=0.03, hspace=0.04, rect=(0, below / height, 1, 1 - (above + below) / height)
    )
    several = len({panel.curves[0].measured for panel in panels}) > 1
    range_ = None if several else limits([curve for panel in panels for curve in panel.curves])
    for index, panel in enumerate(panels):
        axes = figure.add_subplot(rows, columns, index + 1)
        draw_panel(axes, panel.curves, panel.x, size, opaque, panel.styles, range_)
        axes.set_title(panel.title, fontsize=size.font, color=INK, loc="left")
        if several or index % columns == 0:
            axes.set_ylabel(textwrap.fill(capitalised(panel.curves[0].measured), LABEL))
        else:
            axes.tick_params(labelleft=False)
    for text in figure.texts:
        text.set_y(1 - text.get_position()[1] / height)
    return figure


def _title(figure: Figure, panels: Sequence[Panel], wide: float) -> float:
    """Write a title and a subtitle, their heights in inches from the top; return the inches that they take."""
    measured = list(dict.fromkeys(panel.curves[0].measured for panel in panels))
    title, subtitle = headline(panels[0].curves, ", ".join(measured))
    top = 0.14
    for text, font, colour, weight in ((title, 13.5, INK, "bold"), (subtitle, 9.5, GREY, "normal")):
        lines = textwrap.wrap(text, int((wide - 0.4) / (WIDE * font / 72)))
        figure.text(0.2 / wide, top, "\n".join(lines), fontsize=font, color=colour, fontweight=weight, va="top")
        top += len(lines) * font / 72 * 1.25 + 0.06
    return top + 0.04


def _legend(figure: Figure, lines: Sequence[str], size: Size, wide: float) -> float:
    """Name the lines below the panels, in as many columns as fit; return the inches that they take."""
    room = int((wide - 0.55) / (WIDE * size.font / 72))
    names = [textwrap.fill(line, room) for line in lines]
    probe = [figure.text(0, 0, name, fontsize=size.font) for name in names]
    longest = max(text.get_window_extent().width / figure.dpi for text in probe)
    for text in probe:
        text.remove()
    legend = figure.legend(
        [_handle(index, line_width(size, len(names)), size.marker) for index in range(len(names))],
        ["-"] * len(names),  # Matplotlib before 3.10 drops a label that begins with an underscore
        loc="lower left", bbox_to_anchor=(0, 0), ncols=max(1, min(len(names), int((wide - 0.1) / (longest + 0.55)))),
        frameon=False, fontsize=size.font, handlelength=2.4, columnspacing=1.2, labelspacing=0.35, borderpad=0.2,
        labelcolor=INK,
    )  # fmt: skip
    for text, name in zip(legend.get_texts(), names, strict=True):
        text.set_text(name)
    legend.set_in_layout(False)
    return float(legend.get_window_extent().height / figure.dpi) + 0.04


def _handle(index: int, line: float, marker: float) -> Line2D:
    from matplotlib.lines import Line2D

    return Line2D(
        [], [], **line_style(index), linewidth=line, markersize=marker, markeredgecolor="white",
        markeredgewidth=0.1 * marker,
    )  # fmt: skip
