"""A table and a text for Rich that never crop a cell, or split a name, a number or a command."""

import re
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Column, Table
from rich.text import Text

from kuiper.display.called import as_called
from kuiper.display.output import COLOURS, console
from kuiper.display.wrapping import wrap

if TYPE_CHECKING:
    from kuiper.analysis import tables

SHORT = 20
"""A cell of up to this width, such as "accuracy 91.25%", stays on one line if the table can fit that way."""
NAME_WIDTH = 16
"""The width of the first column if its longer names get lines of their own."""
_QUANTITY = re.compile(r"\S+(?: ± \S+)?(?: %)?")


class Wrapped:
    """A text that a terminal shows wrapped between words, with the states of jobs in their colours."""

    def __init__(self, text: str, style: str = "") -> None:
        self._text, self._style = as_called(text), style

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        lines = wrap(self._text, options.max_width) if console.is_terminal else self._text
        text = Text(lines, self._style, no_wrap=True, overflow="ignore")
        for state, colour in COLOURS.items():
            text.highlight_words([state], colour)
        yield text


class FittedTable(Table):
    """A borderless Rich table of text cells that wraps between words where Rich would crop. States have their colours.

    If the columns do not fit, a long name in the first column gets a line of its own above its row. If they still do
    not fit, each row is printed as a block of `heading: value` lines.

    Attributes:
        below: an indented text under a row, by the row's index.
    """

    below: Mapping[int, str] = MappingProxyType({})

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        columns = [
            [
                cell if isinstance(cell, Text) else Text(str(cell), COLOURS.get(str(cell), ""))
                for cell in (one.header, *one.cells)
            ]
            for one in self.columns
        ]
        room = options.max_width - 2 * (len(columns) - 1)
        widths = _widths(columns, room)
        if widths is None:
            for row in range(1, self.row_count + 1):
                pairs = ((cells[0].plain, cells[row].plain) for cells in columns)
                yield from (Wrapped(f"{heading}: {cell}" if heading else cell) for heading, cell in pairs if cell)
                yield from self._below(row - 1)
                yield Text()
            return
        for index, (name, *cells) in enumerate(zip(*columns, strict=True)):
            is_long = _longest_word(name) > widths[0]
            if is_long:
                yield Wrapped(name.plain)
            laid_out = [
                Column(width=width, justify=one.justify) for one, width in zip(self.columns, widths, strict=True)
            ]
            line = Table(*laid_out, box=None, pad_edge=False, show_header=False)
            line.add_row(Text() if is_long else name, *cells, style=None if index else self.header_style)
            yield line
            yield from self._below(index - 1)

    def _below(self, row: int) -> RenderResult:
        if row in self.below:
            yield Wrapped(f"  {self.below[row]}", "dim")


def _widths(columns: Sequence[Sequence[Text]], room: int) -> list[int] | None:
    """Return the widths of the columns, whose first cell is the heading; None if they cannot fit."""
    whole = [max(1, *map(_width, cells)) for cells in columns]
    of_words = [max(map(_longest_word, cells)) for cells in columns]
    of_short_cells = [
        max([least, *(_width(cell) for cell in cells[1:] if _width(cell) <= SHORT)])
        for least, cells in zip(of_words, columns, strict=True)
    ]
    of_quantities = [max(map(cell_len, [" ", *_QUANTITY.findall("\n".join(map(str, cells)))])) for cells in columns]
    first = max((width for width in map(_longest_word, columns[0]) if width <= NAME_WIDTH), default=1)
    beside_names = [whole, of_short_cells, of_quantities, of_words]
    below_names = [[first, *least[1:]] for least in beside_names]
    crowds_out_the_rest = of_words[0] > room / 3
    preferred = [whole, *below_names[:1] * crowds_out_the_rest, *beside_names, *below_names]
    least = next((each for each in preferred if sum(each) <= room), None)
    if least is None:
        return None
    widths = list(whole) if least[0] >= of_words[0] else [first, *whole[1:]]
    for _ in range(sum(widths) - room):
        widths[max(range(len(widths)), key=lambda index: widths[index] - least[index])] -= 1
    return widths


def scores_text(scores: tables.Table, with_notes: bool = False) -> str:
    """Return a table of scores and its caption, fitted to the terminal."""
    terminal = console()
    with terminal.capture() as captured:
        for grid in scores.grid().stacked:
            table = FittedTable(*grid.flat_header, box=None, pad_edge=False)
            for row in grid.rows:
                table.add_row(*(Text("\n".join(text.splitlines()), "bold" if best else "") for text, best in row))
            terminal.print(table, Wrapped(grid.caption), *(Wrapped(f"- {each}") for each in grid.notes if with_notes))
    return captured.get().rstrip()


def _width(cell: Text) -> int:
    return max(map(cell_len, cell.plain.split("\n")))


def _longest_word(cell: Text) -> int:
    return max(map(cell_len, cell.plain.split()), default=1)
