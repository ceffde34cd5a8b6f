"""The legend below the panels of a figure, made small enough to leave the figure to its curves."""

import re
import textwrap
from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from kuiper.analysis.panels import line_width
from kuiper.analysis.style import GREY, INK, Size, line_style

if TYPE_CHECKING:
    from matplotlib.figure import Figure
    from matplotlib.legend import Legend
    from matplotlib.lines import Line2D

MAX_SHARE = 0.2  # of the figure's height
LETTER = 0.6  # the width of a wide letter, in units of the font size
HANDLE, GAP, SPACING = 2.4, 0.5, 1.2  # in the same unit: the sample line, the gap after it, and that between columns
PAD = 0.04  # inches
_KEY = re.compile(r"(?:^|(?<=, ))([^,=()]+)=")


def add_legend(figure: Figure, names: Sequence[str], size: Size, room: float, styles: Sequence[int] = ()) -> float:
    """Add a legend at the bottom of a figure, and return its height in inches.

    If it is higher than `room` inches, keys that all names repeat move to its title, and then the font shrinks by up
    to two points. It may still be higher after that.
    """
    short, title = _without_keys(names)
    for texts, heading, smaller in ((names, "", 0), (short, title, 0), (short, title, 1), (short, title, 2)):
        figure.legends.clear()
        legend = _legend(figure, texts, heading, size, size.font - smaller, styles or range(len(names)))
        height = float(legend.get_window_extent().height / figure.dpi) + 2 * PAD
        if height <= room:
            break
    return height


def _without_keys(names: Sequence[str]) -> tuple[list[str], str]:
    """Return `krum, 0.1` for `krum, lr=0.1` if all names have the same keys, and a title that lists these."""
    keys = _KEY.findall(names[0])
    if not keys or any(_KEY.findall(name) != keys for name in names):
        return list(names), ""
    return [_KEY.sub("", name) for name in names], f"Values of {', '.join(keys)}"


def _legend(figure: Figure, names: Sequence[str], title: str, size: Size, font: float, styles: Sequence[int]) -> Legend:
    width = (figure.get_figwidth() - 2 * PAD) * 72 / font  # in units of the font size
    letters = int((width - HANDLE - GAP) / LETTER)
    names = [textwrap.fill(name, letters) for name in names]
    probes = [figure.text(0, 0, name, fontsize=font) for name in names]
    lengths = [HANDLE + GAP + probe.get_window_extent().width / figure.dpi * 72 / font for probe in probes]
    for probe in probes:
        probe.remove()
    legend = figure.legend(
        [_handle(index, line_width(size, len(names)), size.marker) for index in styles],
        ["-"] * len(names),  # Matplotlib before 3.10 drops a label that begins with an underscore
        loc="lower center", ncols=_columns(lengths, width), frameon=False, fontsize=font, labelcolor=INK,
        handlelength=HANDLE, handletextpad=GAP, columnspacing=SPACING, labelspacing=0.25, borderpad=0,
        borderaxespad=PAD * 72 / font, title=textwrap.fill(title, letters), title_fontsize=font,
    )  # fmt: skip
    legend.get_title().set_color(GREY)
    for text, name in zip(legend.get_texts(), names, strict=True):
        text.set_text(name)
    legend.set_in_layout(False)
    return legend


def _columns(lengths: Sequence[float], width: float) -> int:
    """Return the number of columns that gives the fewest rows within a width. Matplotlib fills them one by one."""
    fitting = [
        count
        for count in range(1, len(lengths) + 1)
        if sum(column.max() + SPACING for column in np.array_split(np.array(lengths), count)) - SPACING <= width
    ]
    return min(fitting, key=lambda count: -(-len(lengths) // count), default=1)


def _handle(index: int, line: float, marker: float) -> Line2D:
    from matplotlib.lines import Line2D

    return Line2D(
        [], [], **line_style(index), linewidth=line, markersize=marker, markeredgecolor="white",
        markeredgewidth=0.1 * marker,
    )  # fmt: skip
