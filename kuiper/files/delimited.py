"""Tables in delimited text: CSV, TSV, and their variants."""

from __future__ import annotations

import io
import math
import re
from collections.abc import Iterable, Iterator, Sequence
from importlib.util import find_spec
from itertools import chain, islice
from pathlib import Path
from typing import TextIO

from kuiper.files import numerals
from kuiper.files.cells import Origin, Table
from kuiper.files.columns import Columns
from kuiper.files.dialect import detect, width
from kuiper.files.messages import FileError, quote, warn
from kuiper.files.text import open_text

MAX_BATCH_CELLS = 1 << 19
_BLOCK = 1 << 22  # characters that are parsed at once; a smaller file is not worth importing pandas
_UNIT = re.compile(r"\s*(-?|ms|s|kbit/s|\(\D{1,12}\)|\[\D{1,12}\])\s*")
_TOTAL = re.compile(r"\s*((grand )?totals?|sum):?\s*", re.IGNORECASE)


def batches(path: str | Path, columns: Columns, size: int) -> Iterator[Table]:
    """Yield the rows of a file in batches of at most `size`."""
    with open_text(path) as stream:
        yield from stream_batches(stream, path, columns, size)


def stream_batches(stream: TextIO, path: str | Path, columns: Columns, size: int) -> Iterator[Table]:
    """Yield the batches of a seekable stream that holds the text of the file `path`."""
    dialect, sample, has_header = detect(stream, columns, path)
    start, first = sample[0]
    positions = columns.locate(first[: width(first)], f"{path}:{start}", has_header)
    header, expected, needed = first if has_header else None, len(first), max(positions.values(), default=0) + 1
    ignore_rest = columns.ignore_rest and needed == len(positions)
    numbers = (cells[at] for _, cells in sample[has_header:] for at in positions.values() if at < len(cells))
    origin = Origin(path, dialect.separator, numerals.decimal_mark(numbers))
    size = max(1, min(size, MAX_BATCH_CELLS // max(expected, 1)))
    lines: list[int] = []
    rows: list[Sequence[str]] = []

    def batch() -> Table:
        return Table(origin, {name: [row[at] for row in rows] for name, at in positions.items()}, lines)

    remaining: Iterable[str] = stream
    done = 0
    has_units = header is None or len(sample) < 2 or all(map(_UNIT.fullmatch, sample[1][1]))
    is_ambiguous = dialect.separator in (" ", origin.mark) or (dialect.separator == ";" and not origin.mark)
    if columns.numeric is not None and not has_units and not is_ambiguous:
        done = sum(1 for _ in islice(stream, sample[1][0] - 1))
        # A file that is a single batch is read row by row, so that a row of totals can be checked.
        block, more = "".join(islice(stream, size)), stream.read(_BLOCK)
        is_large, block = len(more) == _BLOCK, block + more + stream.readline()
        while is_large and block and find_spec("pandas"):  # Hosts need not have pandas.
            from kuiper.files.clean_csv import parse_block

            if not (parsed := parse_block(block, dialect, origin, first, positions, columns.numeric)):
                break
            count = len(next(iter(parsed.values())))
            yield Table(origin, parsed, range(done + 1, done + 1 + count))
            done, block = done + count, stream.read(_BLOCK) + stream.readline()
        remaining = chain(io.StringIO(block), stream)

    for line, cells in dialect.rows(remaining, path, skipped=done):
        if line < start + has_header:
            if line < start and not has_header:
                warn(f"{path}:{line}", f"skipped {quote(dialect.separator.join(cells))} above the table")
            continue
        if line == start + 1 and has_header and expected > 1 and all(map(_UNIT.fullmatch, cells)):
            warn(f"{path}:{line}", f"skipped a row of units, {quote(cells)}; values are not converted")
            continue
        if cells == header and not all(map(numerals.is_number, cells)) and expected > 1:
            continue  # files that were concatenated
        if cells == ["```"] and start > 1:
            continue  # the end of a Markdown fence
        if len(cells) != expected:
            if len(cells) == 1 and cells[0].startswith(("# ", "```")):
                continue
            if len(cells) < needed or not (
                width(cells) <= expected or ignore_rest or (columns.layouts and _has_remark(cells, expected))
            ):
                raise FileError(
                    f"{path}:{line}",
                    f"has {len(cells)} columns, but line {start} has {expected}",
                    f"give every row the same columns, and quote values that contain {dialect.separator!r}",
                )
        if len(rows) == size:
            yield batch()
            lines, rows = [], []
        lines.append(line)
        rows.append(tuple(cells))  # unlike lists, tuples of strings do not burden the garbage collector
    if rows and _ends_with_totals(rows, origin.mark or "."):
        rows.pop()
        warn(f"{path}:{lines.pop()}", "skipped a row of totals")
    if rows:
        yield batch()


def _has_remark(cells: Sequence[str], expected: int) -> bool:
    """Return True for a row of numbers followed by words, which a decimal comma cannot have caused."""
    return all(map(numerals.is_number, cells[:expected])) and not any(map(numerals.is_number, cells[expected:]))


def _ends_with_totals(rows: Sequence[Sequence[str]], mark: str) -> bool:
    """Return True if the last row has only the word "Total" and numbers, one of them the sum of its column."""
    filled = {at: cell for at, cell in enumerate(rows[-1]) if cell.strip()}
    words = [cell for cell in filled.values() if not numerals.is_number(cell)]
    if len(rows) < 3 or len(words) != 1 or not _TOTAL.fullmatch(words[0]):
        return False
    for at in filled:
        *values, total = (numerals.parse(row[at], mark) or 0.0 for row in rows if at < len(row))
        if total and math.isclose(sum(values), total, rel_tol=1e-3):
            return True
    return False
