"""The reader for every table that a user provides: delimited text, JSON Lines, JSON records and Parquet.

Example:
    table = read_table("train.csv", ["text", "category"])
    texts, classes = table.texts("text"), table.labels("category")
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from kuiper.files import delimited, records
from kuiper.files.cells import Table
from kuiper.files.columns import Columns
from kuiper.files.messages import FileError
from kuiper.files.text import suffix

__all__ = ["SUFFIXES", "Columns", "Table", "read_batches", "read_table"]

_READERS = {
    **dict.fromkeys((".csv", ".tsv", ".tab", ".txt"), delimited.batches),
    **dict.fromkeys((".parquet", ".pq"), records.parquet_batches),
    **dict.fromkeys((".jsonl", ".ndjson", ".json"), records.json_batches),
}
SUFFIXES = tuple(_READERS)
"""The suffixes of tables. A file with any other suffix is read as delimited text."""


def read_batches(path: str | Path, columns: Columns | Sequence[str] = (), rows: int = 8192) -> Iterator[Table]:
    """Yield a table in batches, so that it need not fit in memory.

    Args:
        columns: the names of the required columns, or a `Columns`. By default every named column is read.
        rows: the largest batch size. Batches of wide tables are smaller.

    Raises:
        FileError: the file cannot be read, is malformed, lacks a required column, or has no rows.
    """
    if not isinstance(columns, Columns):
        columns = Columns(columns, others=not columns)
    batch = None
    for batch in _READERS.get(suffix(path), delimited.batches)(path, columns, rows):
        yield batch
    if batch is None:
        raise FileError(path, "has no rows of data", "give a table with a header and at least one row")


def read_table(path: str | Path, columns: Columns | Sequence[str] = ()) -> Table:
    """Read a whole table into memory. See `read_batches` for the arguments and errors."""
    cells: dict[str, list[Any]] = {}
    lines: list[int] = []
    for batch in read_batches(path, columns):
        lines += batch.lines
        for name, column in batch.columns.items():
            cells.setdefault(name, []).extend(column)
    return Table(batch.origin, dict(cells), lines)
