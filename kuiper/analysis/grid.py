"""Panels in a fixed width, with the names of the lines below: for a paper, a report, or several numbers at once."""

import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from kuiper.analysis.curves import Curve
from kuiper.analysis.headline import capitalised, headline
from kuiper.analysis.legend import LETTER, MAX_SHARE, add_legend
from kuiper.analysis.panels import WHOLE, View, draw_panel, limits, named
from kuiper.analysis.runs import X
from kuiper.analysis.style import GREY, INK, SIZES, Width

if TYPE_CHECKING:
    from matplotlib.figure import Figure


@dataclass(frozen=True)
class Panel:
    """Curves of one number, and what they are drawn against.

    Attributes:
        title: above the panel.
        styles: index of each curve's colour and marker; None: in order.
        target: in place of the view's.
    """

    curves: Sequence[Curve]
    x: X
    title: str = ""
    styles: Sequence[int] | None = None
    target: float | None = None

    @property
    def scale(self) -> tuple[object, ...]:
        """Panels share their vertical axis if they are equal in this: the metric, the dataset and the target."""
        return self.curves[0].measured, self.curves[0].config["conf"].get("dataset"), self.target


SCREEN_WIDTH = 10.0  # inches, of several numbers on a screen
TALL = 2.35  # inches, of a row of panels with its labels
NARROWEST = 2.1  # inches, of a panel
LABEL = 26  # characters of a line of an axis's label


def grid(
    panels: Sequence[Panel],
    width: Width | None,
    opaque: bool = False,
    names: Sequence[str] | None = None,
    view: View = WHOLE,
    styles: Sequence[int] = (),
) -> Figure:
    """Draw panels beside and below one another.

    Args:
        panels: each with the same configurations in the same order, or with `styles` and `names`.
        width: None: for a screen, with a title.
        opaque: without transparency.
        names: of the lines; None: as the first panel's curves are called.
        view: its target is drawn in the panels of the first number.
        styles: of the lines in `names`; by default in order.
    """
    view = view.of([curve for panel in panels for curve in panel.curves], (panel.x for panel in panels))
    size, first = SIZES[width], panels[0].curves
    metrics = ", ".join(dict.fromkeys(panel.curves[0].measured for panel in panels))
    heading = ("", "") if width else headline(_curves(panels, first[0].measured), metrics, view)
    lines = names or [named(curve, view) for curve in first]
    figure, rows, columns = empty_grid(len(panels), width, lines, heading, styles=styles)
    for index, panel in enumerate(panels):
        measured = panel.curves[0].measured
        own = view if measured == first[0].measured else replace(view, target=None)
        own = own if panel.target is None else replace(own, target=panel.target)
        axes = figure.add_subplot(rows, columns, index + 1)
        alike = [other for other in panels if other.scale == panel.scale]
        vertical = limits(_curves(alike, measured), own, panel.x)
        draw_panel(axes, panel.curves, panel.x, size, opaque, panel.styles, vertical, own)
        axes.set_title(panel.title, fontsize=size.font, color=INK, loc="left")
        if index % columns == 0 or measured != panels[index - 1].curves[0].measured:
            axes.set_ylabel(textwrap.fill(capitalised(measured), LABEL))
        elif panel.scale == panels[index - 1].scale:
            axes.tick_params(which="both", labelleft=False)
    return figure


def empty_grid(
    count: int, width: Width | None, lines: Sequence[str], heading: Sequence[str], tall: float = TALL,
    styles: Sequence[int] = (),
) -> tuple[Figure, int, int]:  # fmt: skip
    """Return a figure with a legend and room for `count` panels, and its numbers of rows and columns."""
    from matplotlib.backends.backend_agg import FigureCanvasAgg
    from matplotlib.figure import Figure

    size = SIZES[width]
    wide = size.width or SCREEN_WIDTH
    columns = min(count, max(1, int(wide / NARROWEST)))
    rows = -(-count // columns)
    columns = -(-count // rows)
    figure = Figure(figsize=(wide, tall * rows), facecolor="white", layout="constrained")
    FigureCanvasAgg(figure)  # so that all texts are measured with one renderer
    above = 0.0 if width else _title(figure, heading, wide)
    room = (tall * rows + above) * MAX_SHARE / (1 - MAX_SHARE)
    below = add_legend(figure, lines, size, room, styles) if any(lines) else 0.0
    height = max(tall * rows + above + below, below / MAX_SHARE)
    figure.set_size_inches(wide, height)
    pad = 0.04
    engine = figure.get_layout_engine()
    assert engine is not None
    engine.set(  # type: ignore[call-arg]
        w_pad=pad, h_pad=pad, wspace=0.03, hspace=0.04, rect=(0, below / height, 1, 1 - (above + below) / height)
    )
    for text in figure.texts:
        text.set_y(1 - text.get_position()[1] / height)
    return figure, rows, columns


def _curves(panels: Sequence[Panel], measured: str) -> list[Curve]:
    """Return the curves of one number, each once."""
    return list({id(curve): curve for panel in panels for curve in panel.curves if curve.measured == measured}.values())


def _title(figure: Figure, heading: Sequence[str], wide: float) -> float:
    """Write a title and a subtitle, their heights in inches from the top; return the inches that they take."""
    title, subtitle = heading
    top = 0.14
    for text, font, colour, weight in ((title, 13.5, INK, "bold"), (subtitle, 9.5, GREY, "normal")):
        lines = textwrap.wrap(text, int((wide - 0.4) / (LETTER * font / 72)))
        figure.text(0.2 / wide, top, "\n".join(lines), fontsize=font, color=colour, fontweight=weight, va="top")
        top += len(lines) * font / 72 * 1.25 + 0.06
    return top + 0.04
