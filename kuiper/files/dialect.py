"""Splitting of delimited text into rows with the `csv` module, and detection of its separator and header."""

import csv
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice, repeat
from typing import NamedTuple, TextIO

from kuiper.files.columns import Columns, fold
from kuiper.files.messages import FileError, warn
from kuiper.files.numerals import is_number
from kuiper.files.text import refuse_fence

SEPARATORS = "\t;,| "
"""In order of preference: a comma or a space is more often part of a value than a tab or a semicolon is."""
_NO_SEPARATOR = "\x1f"  # ASCII's unit separator, which text does not contain
SAMPLE_ROWS = 60
"""Non-blank rows from which the dialect is detected. The header must be among them."""
MAX_CELL = 1 << 26
"""Characters in one cell. The limit keeps an unclosed quote from loading a whole large file."""

Row = tuple[int, list[str]]
"""The line on which a row starts, and its cells."""


@dataclass(frozen=True)
class Dialect:
    """The separator of a file, whether spaces follow it, and whether double quotes enclose cells."""

    separator: str
    padded: bool = True
    quoted: bool = True

    def rows(
        self, lines: Iterable[str], path: object, strict: bool = False, keep_blank: bool = False, first: int = 1
    ) -> Iterator[Row]:
        """Yield the rows that are not blank.

        Args:
            strict: refuse text after a closing quote, even in a one-line row.
            keep_blank: also yield rows of empty cells, and blank lines as rows without cells.
            first: the number of the first line.
        """
        csv.field_size_limit(max(csv.field_size_limit(), MAX_CELL))
        last, start = "", first

        def remembered() -> Iterator[str]:
            nonlocal last
            for last in lines:  # noqa: UP028 - the loop assigns `last`
                yield last

        reader = csv.reader(
            remembered(),
            delimiter=self.separator,
            skipinitialspace=self.padded,
            quoting=csv.QUOTE_MINIMAL if self.quoted else csv.QUOTE_NONE,
            strict=True,
        )
        while True:
            try:
                for cells in reader:
                    if cells and (cells[0].strip() or "".join(cells).strip()):
                        yield start, cells
                    elif keep_blank:
                        yield start, cells if (len(cells) > 1 and self.separator != " ") or last.strip() else []
                    start = first + reader.line_num
                return
            except csv.Error as error:
                cells = ["\n"]
                if not strict and first + reader.line_num == start + 1:
                    with suppress(csv.Error):
                        cells = next(csv.reader([last.rstrip("\n") + "\n"], reader.dialect, strict=False))
                if "\n" in cells[-1]:
                    cause = f"has a quote that is not closed at the end of its cell ({error})"
                    raise FileError(f"{path}:{start}", cause, 'close it; write "" for a quote in a cell') from error
                yield start, cells
                start += 1

    def columns(self, lines: Sequence[str], count: int) -> list[list[str]]:
        """Split lines of `count` cells all at once. Return [] if there are other lines, quotes or padding."""
        text, separator = "".join(lines), self.separator
        if self.padded or '"' in text or set(map(str.count, lines, repeat(separator))) != {count - 1}:
            return []
        cells = text.removesuffix("\n").replace("\n", separator).split(separator)
        return [cells[at::count] for at in range(count)]


def detect(stream: TextIO, columns: Columns, path: object) -> tuple[Dialect, list[Row], bool]:
    """Return the dialect of a file, the first rows of its table, and whether they start with a header.

    The table starts at the first row that names every required column. If there is none, it starts at the first row
    that has the usual number of cells.
    """
    lines = stream.readlines(1 << 18) + list(islice(stream, 5))
    refuse_fence("".join(lines), path)
    samples = {separator: _sample(Dialect(separator), lines) for separator in SEPARATORS}
    starts = {separator: _start(rows, columns) for separator, rows in samples.items() if rows}
    delimited = any(starts[one].names or _usual_width(samples[one]) > 1 for one in starts.keys() - {" "})
    if delimited and " " in starts and (starts[" "].names < 2 or starts[" "].regularity < 0.5):
        del starts[" "]  # it splits the cells of another dialect into words
    if not starts:
        list(Dialect(",").rows(lines, path))  # reports an unclosed quote
        raise FileError(path, "is empty", "give a table with a header and at least one row")
    separator = max(starts, key=lambda one: starts[one][:-1])
    named, rows = starts[separator].names, samples[separator][starts[separator].row :]
    if named and len(rows[0][1]) == 1:
        separator = _NO_SEPARATOR
    space_before_quote = any(re.match(f'[^"]*[{separator}] +"', lines[line - 1]) for line, _ in rows)
    dialect = Dialect(separator, separator == " " or f"{separator} " in lines[rows[0][0] - 1] or space_before_quote)
    if separator in ("\t", _NO_SEPARATOR) and _has_literal_quotes(stream, dialect, path):
        dialect = replace(dialect, quoted=False)
    stream.seek(0)
    return dialect, rows, bool(named) or not columns.layouts or _is_header([cells for _, cells in rows], columns)


def width(cells: Sequence[str]) -> int:
    """Return the number of cells up to the last one that is not blank."""
    count = len(cells)
    while count and not cells[count - 1].strip():
        count -= 1
    return count


def _sample(dialect: Dialect, lines: Sequence[str]) -> list[Row]:
    rows = []
    with suppress(FileError):  # the separator may be wrong, and the sample may end inside a cell
        for line, cells in islice(dialect.rows(lines, ""), SAMPLE_ROWS):
            numpy_header = dialect.separator == " " and cells[0] == "#"
            if not re.fullmatch(r'"?sep=.?"?', lines[line - 1].strip()):
                rows.append((line, cells[1:] if numpy_header else cells))
    return rows


def _usual_width(rows: Sequence[Row]) -> int:
    counts = Counter(width(cells) for _, cells in rows)
    return max(counts, key=lambda one: (counts[one], one), default=0)


class _Start(NamedTuple):
    """The first row of the table under one separator, after the evidence for that separator, strongest first."""

    names: int
    several_columns: bool
    regularity: float
    row: int


def _start(rows: Sequence[Row], columns: Columns) -> _Start:
    usual = _usual_width(rows)
    full = next(at for at, (_, cells) in enumerate(rows) if width(cells) >= usual)
    headers = []
    for at, (_, cells) in enumerate(rows):
        found = columns.matches(cells)
        if not found or not found.keys() >= set(columns.required):
            continue
        if len(found) == 1:  # a single word such as "user" may be a value
            has_numbers, is_alias = any(map(is_number, cells)), {*map(fold, found)}.isdisjoint(map(fold, cells))
            if at > full + 5 or (at > full) + has_numbers + is_alias > 1:
                continue
        headers.append((len(found), at >= full, -at))
        if at >= full or len(cells) == 1 == len(columns.required):
            break
    if headers:
        names, start = max(headers)[0], -max(headers)[2]
    else:  # a row that is one cell short is part of the table, not a title
        names, start = 0, next(at for at, (_, cells) in enumerate(rows) if at == full or 1 < width(cells) == usual - 1)
    size = len(rows[start][1])
    regularity = sum(len(cells) == size for _, cells in rows[start:]) / len(rows)
    return _Start(names, size > 1 and (usual > 1 or names > 0), regularity, start)


def _is_header(rows: Sequence[Sequence[str]], columns: Columns) -> bool:
    """Tell a header with unknown names from a first row of data, by comparing it with the rows below."""
    first = list(rows[0][: width(rows[0])])
    if len(first) > 1 and [cell for cell in first if cell] == [str(at) for at in range(sum(map(bool, first)))]:
        return True  # the default column names of pandas
    below = [[row[at] for row in rows[1:] if at < len(row)] for at in range(len(first))]
    pairs = [(cell, column) for cell, column in zip(first, below, strict=True) if column]
    if numeric := [cell for cell, column in pairs if all(map(is_number, column))]:
        return not all(map(is_number, numeric))
    if columns.matches(first):
        return True
    return not any(map(is_number, first)) and not any(
        cell in column or ("." in cell and column[0].endswith(cell[cell.rindex(".") :])) for cell, column in pairs
    )


def _has_literal_quotes(stream: TextIO, dialect: Dialect, path: object) -> bool:
    """Return True for tab-separated text that was written without quoting, so that a quote is part of a value."""
    stream.seek(0)
    if not any('"' in chunk for chunk in iter(lambda: stream.read(1 << 20), "")):
        return False
    stream.seek(0)
    try:
        rows = dialect.rows(stream, path, strict=True)
        multiline = min((line for line, cells in rows if "\n" in "".join(cells)), default=0)
    except FileError:
        return True
    stream.seek(0)
    if not multiline or len({line.count("\t") or -at for at, line in enumerate(stream) if line.strip()}) > 1:
        return False
    stream.seek(0)  # every line has the same number of tabs, so both readings give a regular table
    if any(re.search(r'[^\t"]"[^\t"\n]', line) for line in stream):  # a writer that quotes would have doubled it
        return True
    warn(f"{path}:{multiline}", "a quote joins several lines into one row; if it is plain text, save the file as CSV")
    return False
