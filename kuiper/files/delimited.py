"""Tables in delimited text: CSV, TSV, and their variants."""

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from pathlib import Path
from typing import TextIO

from kuiper.files import numerals
from kuiper.files.cells import Origin, Table
from kuiper.files.columns import Columns
from kuiper.files.dialect import Row, detect, width
from kuiper.files.messages import FileError, quote, warn
from kuiper.files.text import open_text

MAX_BATCH_CELLS = 1 << 19
_BATCH_ROWS = 1024  # A batch that fits the CPU's cache is converted about twice as fast.
_UNIT = re.compile(r"\s*(-?|ms|s|kbit/s|\(\D{1,12}\)|\[\D{1,12}\])\s*")
_TOTAL = re.compile(r"\s*((grand )?totals?|sum):?\s*", re.IGNORECASE)


def batches(path: str | Path, columns: Columns, size: int) -> Iterator[Table]:
    """Yield the rows of a file in batches of at most `size`."""
    with open_text(path) as stream:
        yield from stream_batches(stream, path, columns, min(size, _BATCH_ROWS))


def stream_batches(stream: TextIO, path: str | Path, columns: Columns, size: int) -> Iterator[Table]:
    """Yield the batches of a seekable stream that holds the text of the file `path`."""
    dialect, sample, has_header = detect(stream, columns, path)
    start, first = sample[0]
    positions = columns.locate(first[: width(first)], f"{path}:{start}", has_header)
    header, expected, needed = first if has_header else None, len(first), max(positions.values(), default=0) + 1
    ignore_rest = columns.ignore_rest and needed == len(positions)
    numbers = [cells[at] for _, cells in sample[has_header:] for at in positions.values() if at < len(cells)]
    origin = Origin(path, dialect.separator, numerals.decimal_mark(numbers))
    size = max(1, min(size, MAX_BATCH_CELLS // max(expected, 1)))
    lines: list[int] = []
    rows: list[Sequence[str]] = []

    def batch(by_column: Sequence[Sequence[str]], lines: Sequence[int]) -> Table:
        return Table(origin, {name: by_column[at] for name, at in positions.items()}, lines)

    top = unread = start + has_header + ("".join(first).count("\n") if has_header and dialect.quoted else 0)
    for line, cells in dialect.rows(islice(stream, top - 1), path, keep_blank=columns.keeps_empty_rows):
        if not has_header:
            warn(f"{path}:{line}", f"skipped {quote(dialect.separator.join(cells))} above the table")
    while _are_data(split := dialect.columns(block := list(islice(stream, size)), expected), header):
        yield batch(split, range(unread, unread + len(block)))
        unread += len(block)
    blank_line = 0
    for line, cells in dialect.rows(chain(block, stream), path, keep_blank=columns.keeps_empty_rows, first=unread):
        if not cells:
            blank_line = blank_line or line
            continue
        if line == start + 1 and has_header and expected > 1 and width(cells) and all(map(_UNIT.fullmatch, cells)):
            warn(f"{path}:{line}", f"skipped a row of units, {quote(cells)}; values are not converted")
            continue
        if cells == header and not all(map(numerals.is_number, cells)) and expected > 1:
            continue  # files that were concatenated
        if len(cells) != expected:
            if len(cells) == 1 and cells[0].startswith("# "):
                continue
            if len(cells) < needed or not (ignore_rest or _has_only_remarks(cells, expected, bool(columns.layouts))):
                raise FileError(
                    f"{path}:{line}",
                    f"has {len(cells)} columns, but line {start} has {expected}",
                    f"give every row the same columns, and quote values that contain {dialect.separator!r}",
                )
        if len(rows) == size:
            yield batch(list(zip(*rows, strict=False)), lines)
            lines, rows = [], []
        lines.append(line)
        rows.append(tuple(cells))  # unlike lists, tuples of strings do not burden the garbage collector
    if expected == 1 and rows and 0 < blank_line < lines[-1]:
        warn(f"{path}:{blank_line}", 'skipped a blank line, so later rows move up; write "" for an empty value')
    if rows and _may_be_totals(rows[-1]):
        stream.seek(0)
        if _has_a_sum(rows[-1], dialect.rows(islice(stream, top - 1, lines[-1] - 1), path), origin.mark or "."):
            rows.pop()
            warn(f"{path}:{lines.pop()}", "skipped a row of totals")
    if rows:
        yield batch(list(zip(*rows, strict=False)), lines)


def _are_data(columns: Sequence[Sequence[str]], header: Sequence[str] | None) -> bool:
    """Return True if no row of these columns can be blank, a repeated header, a row of units or a row of totals."""
    if not columns or not all(map(str.strip, columns[0])) or (header and header[0] in columns[0]):
        return False
    return not all(_UNIT.fullmatch(one[0]) for one in columns) and not _may_be_totals([one[-1] for one in columns])


def _has_only_remarks(cells: Sequence[str], expected: int, allows_words: bool) -> bool:
    """Return True if the extra cells are blank, or are words after numbers, which a decimal comma cannot cause."""
    after_numbers = allows_words and all(map(numerals.is_number, cells[:expected]))
    return width(cells) <= expected or (after_numbers and not any(map(numerals.is_number, cells[expected:])))


def _may_be_totals(cells: Sequence[str]) -> bool:
    """Return True for a row that has only the word "Total" and numbers."""
    words = [cell for cell in cells if cell.strip() and not numerals.is_number(cell)]
    return len(words) == 1 and bool(_TOTAL.fullmatch(words[0]))


def _has_a_sum(last: Sequence[str], above: Iterable[Row], mark: str) -> bool:
    """Return True if one number of the last row is the sum of its column in two or more rows above."""
    totals = {at: total for at, cell in enumerate(last) if (total := numerals.parse(cell, mark))}
    sums, count = dict.fromkeys(totals, 0.0), 0
    for _, cells in above:
        count += 1
        for at in totals:
            value = numerals.parse(cells[at], mark) if at < len(cells) else None
            sums[at] += value if value and math.isfinite(value) else 0.0
    return count > 1 and any(math.isclose(sums[at], total, rel_tol=1e-3) for at, total in totals.items())
