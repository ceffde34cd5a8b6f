"""A terminal table that never crops a cell or splits a number."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table
from rich.text import Text

if TYPE_CHECKING:
    from kuiper.analysis import tables

NAME_WIDTH = 16
"""A longer name may be folded over several lines."""
_NUMBER = re.compile(r"\W?\d")


class FittedTable(Table):
    """A borderless Rich table of text cells that wraps where Rich would crop.

    If the columns do not fit even when wrapped, each row is printed as a block of `heading: value` lines.
    """

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        columns = [
            [cell if isinstance(cell, Text) else console.render_str(str(cell)) for cell in (one.header, *one.cells)]
            for one in self.columns
        ]
        widths = [max(1, *(cell_len(line) for cell in cells for line in cell.plain.split("\n"))) for cells in columns]
        least = [max(map(_least_width, cells)) for cells in columns]
        room = options.max_width - 2 * (len(columns) - 1)
        if sum(least) > room:
            for row in range(1, self.row_count + 1):
                yield from (
                    Text(": ").join(filter(None, (cells[0], cells[row]))) for cells in columns if cells[row].plain
                )
                yield Text()
            return
        for _ in range(sum(widths) - room):
            widths[max(range(len(widths)), key=lambda index: widths[index] - least[index])] -= 1
        for column, width in zip(self.columns, widths, strict=True):
            column.width, column.no_wrap, column.overflow = width, False, "fold"
        yield from super().__rich_console__(console, options)


def scores_text(scores: tables.Table) -> str:
    """Return a table of scores and its caption, fitted to the terminal."""
    from kuiper.analysis.tables import as_grid
    from kuiper.display.output import console

    grid, terminal = as_grid(scores), console()
    table = FittedTable(*grid.flat_header, box=None, pad_edge=False)
    for row in grid.rows:
        table.add_row(*(Text("\n".join(text.splitlines()), "bold" if best else "") for text, best in row))
    with terminal.capture() as captured:
        terminal.print(table)
    return captured.get() + grid.caption


def _least_width(cell: Text) -> int:
    """Return the narrowest width at which the numbers and short words of a cell stay whole."""
    words = cell.plain.split()
    return max((cell_len(word if _NUMBER.match(word) else word[:NAME_WIDTH]) for word in words), default=1)
