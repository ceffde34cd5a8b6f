"""A table of scores as colours."""

from collections.abc import Sequence
from itertools import product
from typing import TYPE_CHECKING

from kuiper.analysis.cells import axis_names
from kuiper.analysis.headline import axis_title
from kuiper.analysis.style import GREY, INK, SIZES, Width
from kuiper.analysis.tables import Entry, Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

LETTER = 0.64  # of a letter, as a part of the font's size
SMALLEST = 5.5  # points, of a number in a cell
TALL, WIDEST = 0.3, 1.1  # inches, of a cell
GAP = 0.08  # inches, around labels


def heat_map(made: Table, width: Width) -> Figure:
    """Draw the means of a table, brighter where better, with their numbers where there is room; the best are bold."""
    from matplotlib.figure import Figure

    size = SIZES[width]
    assert size.width is not None  # only a screen's is
    rows, columns = made.row_values, made.column_values
    row_texts = [", ".join(made.arrangement.row_text(row)) for row in rows]
    column_texts = [", ".join(made.arrangement.column_text(column)) for column in columns]
    names = made.arrangement.names
    down, across = (axis_title(axis_names(of), names) for of in (made.rows, made.columns))
    left = min(_inches([*row_texts, down], size.font) + GAP, 0.4 * size.width)
    cell = min((size.width - left - GAP) / len(columns), WIDEST)
    column_lines = [_cut(text.replace(" (", "\n(", 1).split("\n", 1), 1.5, size.font) for text in column_texts]
    widest = max(_inches(lines, size.font) for lines in column_lines)
    turned = widest > cell - GAP / 2
    above = (widest if turned else 1.2 * size.font / 72 * max(map(len, column_lines))) + 4 * GAP
    height = above + TALL * len(rows) + GAP / 2
    figure = Figure(figsize=(size.width, height), facecolor="white")
    axes = figure.add_axes(
        (left / size.width, GAP / 2 / height, cell * len(columns) / size.width, TALL * len(rows) / height)
    )
    numbers = [_short(made, entry) for entry in made.cells.values()]
    font = min(size.font, size.font * 0.9 * cell / _inches(numbers, size.font))
    for row, column in product(rows, columns):
        entry = made.cells.get((row, column), Entry(None, None))
        x, y = columns.index(column), rows.index(row)
        colour, ink = _colour(made, entry)
        axes.fill([x, x + 1, x + 1, x], [y, y, y + 1, y + 1], facecolor=colour, edgecolor="white", linewidth=1)
        if font >= SMALLEST:
            axes.text(
                x + 0.5, y + 0.5, _short(made, entry), ha="center", va="center", color=ink, fontsize=font,
                fontweight="bold" if entry.best else "normal",
            )  # fmt: skip
    axes.set(xlim=(0, len(columns)), ylim=(len(rows), 0))
    axes.set_yticks([y + 0.5 for y in range(len(rows))], _cut(row_texts, left - GAP, size.font), color=INK)
    axes.set_xticks([x + 0.5 for x in range(len(columns))], [*map("\n".join, column_lines)], color=INK)
    axes.tick_params(
        length=0, labeltop=True, labelbottom=False, pad=3, labelrotation=90 if turned else 0,
        labelsize=min(size.font, 62 * cell / max(map(len, column_lines))), axis="x",
    )  # fmt: skip
    axes.tick_params(length=0, pad=3, labelsize=size.font, axis="y")
    axes.xaxis.set_label_position("top")
    axes.set_xlabel(_cut([across], size.width - left, size.font)[0])
    axes.set_ylabel(_cut([down], left - GAP, size.font)[0], rotation=0, ha="right", va="bottom")
    axes.yaxis.set_label_coords(-GAP / 2 / (cell * len(columns)), 1 + GAP / 2 / (TALL * len(rows)))
    axes.spines[:].set_visible(False)
    return figure


def _inches(texts: Sequence[str], font: float) -> float:
    """Return the width of the longest text."""
    return max(map(len, texts)) * LETTER * font / 72


def _cut(texts: Sequence[str], room: float, font: float) -> list[str]:
    """Return the texts, those that are longer than some inches without their middle."""
    most = max(5, round(room / (LETTER * font / 72)))
    end = most // 2
    return [text if len(text) <= most else f"{text[: most - end - 1]}…{text[-end:]}" for text in texts]


def _short(made: Table, entry: Entry) -> str:
    if entry.mean is None:
        return {"diverged": "div.", "failed": "fail.", "degraded": "degr."}.get(entry.remark, "–")
    number = f"{entry.mean:.1f}" if made.score.unit == "%" else f"{entry.mean:.3g}"
    number = number if made.decimals is None else f"{entry.mean:.{made.decimals}f}"
    return f"{number}*" if entry.remark else number


def _colour(made: Table, entry: Entry) -> tuple[str, str]:
    """Return the colour of an entry, dark for the worst of the table, and that of a text on it."""
    from matplotlib import colormaps
    from matplotlib.colors import to_hex

    if entry.mean is None:
        return "none", GREY
    means = [one.mean for one in made.cells.values() if one.mean is not None]
    low, high = min(means), max(means)
    part = 0.5 if high == low else (entry.mean - low) / (high - low)
    red, green, blue, _ = colormaps["cividis"](1 - part if made.score.lower_is_better else part)
    is_dark = 0.3 * red + 0.59 * green + 0.11 * blue < 0.5
    return to_hex((red, green, blue)), "#fefefe" if is_dark else "#1a1a1a"  # no colours of the theme: cells keep theirs
