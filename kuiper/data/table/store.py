"""The used columns of a table as flat arrays: in memory if they are small, otherwise cached and memory-mapped.

On disk, a table takes its texts in UTF-8 and 8 bytes per number.
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path

import numpy as np

from kuiper.data.arrays import parsed
from kuiper.data.cache import Entry
from kuiper.data.progress import Progress
from kuiper.data.source import digest_of
from kuiper.files.messages import FileError, warn
from kuiper.files.table import Table

_IMPUTE = "set `missing: mean` or `missing: median` to fill in such cells, or remove the row"


@dataclass(frozen=True)
class Layout:
    """The columns to store, by their role, such as "text" or "client".

    Attributes:
        texts: columns of free text.
        categories: columns of identifiers, stored as codes.
        numbers: groups of columns that are joined into one matrix.
        allows_missing: store a missing feature as NaN instead of refusing it.
    """

    texts: Mapping[str, str]
    categories: Mapping[str, str]
    numbers: Mapping[str, Sequence[str]]
    allows_missing: bool = False

    @property
    def columns(self) -> list[str]:
        """The names of all columns."""
        groups = (self.texts.values(), self.categories.values(), *self.numbers.values())
        return [name for group in groups for name in group]

    @property
    def _categorical(self) -> dict[str, str]:
        """The categorical feature columns, by role."""
        return {role: name for role, name in self.categories.items() if role not in ("label", "client")}

    def without_client(self) -> Layout:
        """Return the layout for a test set that has no client column."""
        return replace(self, categories={role: name for role, name in self.categories.items() if role != "client"})


class Store:
    """Random access to the columns of a `Layout`.

    Args:
        batches: the rows of the table; not read if it is in the cache.
        files: that the rows come from.
        storage: auto, memory or mmap.

    Attributes:
        digest: of all stored values; it does not depend on the file format.

    Raises:
        SpecError: a cell is invalid, or the cache cannot be written.
    """

    def __init__(self, batches: Iterable[Table], layout: Layout, files: Sequence[Path], storage: str) -> None:
        self.files, self.layout = files, layout
        self._entry = parsed(files, (files, layout), storage if files else "memory", partial(_convert, batches, layout))
        arrays = [*layout.texts, *(f"{role}-ends" for role in layout.texts), *layout.categories, *layout.numbers]
        self.digest = digest_of(json.dumps(self._entry.values["categories"]), *map(self._entry.digest, arrays))

    def __len__(self) -> int:
        return int(self._entry.values["rows"])

    def __contains__(self, role: str) -> bool:
        return role in self._entry

    def texts(self, role: str, rows: Iterable[int]) -> Iterator[str]:
        """Iterate over the texts of some rows."""
        content, ends = self._entry[role], self._entry[f"{role}-ends"]
        return (content[ends[row - 1] if row else 0 : ends[row]].tobytes().decode() for row in rows)

    def values(self, role: str) -> list[str]:
        """Return the distinct values of a category, in order of appearance."""
        return list(self._entry.values["categories"][role])

    def numbered(self, role: str, names: Sequence[str]) -> np.ndarray:
        """Return (N,) int64, the position in `names` of each row's value; -1 where it is not among them."""
        number = {name: position for position, name in enumerate(names)}
        return np.array([number.get(value, -1) for value in self.values(role)], np.int64)[self._entry[role]]

    def numbers(self, role: str) -> np.ndarray:
        """Return a matrix (N, width) of float64; its width is 0 if no column has this role."""
        return self._entry[role] if role in self else np.empty((len(self), 0))


def _convert(batches: Iterable[Table], layout: Layout, entry: Entry) -> None:
    codes = {role: defaultdict[str, int](count().__next__) for role in layout.categories}
    written, widths = dict.fromkeys(layout.texts, 0), dict[str, int]()
    progress = Progress("reading the table")
    for batch in batches:
        for role, column in layout.texts.items():
            encoded = [text.encode(errors="replace") for text in batch.texts(column)]
            ends = written[role] + np.cumsum(list(map(len, encoded)))
            written[role] = ends[-1]
            entry.append(f"{role}-ends", ends)
            entry.append(role, np.frombuffer(b"".join(encoded), np.uint8))
        for role, column in layout.categories.items():
            known, labels = codes[role], batch.labels(column, allow_empty=role in layout._categorical, quiet=True)
            entry.append(role, np.fromiter(map(known.__getitem__, labels), np.int32, len(labels)))
        for role, columns in layout.numbers.items():
            matrices = [_matrix(batch, column, widths) for column in columns]
            for column, matrix in zip(columns, matrices, strict=True):
                if not (role == "features" and layout.allows_missing) and np.isnan(matrix).any():
                    remedy = _IMPUTE if role == "features" else "fill it in or remove the row"
                    raise batch.error(int(np.isnan(matrix).argmax()), column, "but must be a number", remedy)
            entry.append(role, np.ascontiguousarray(np.vstack([matrix.T for matrix in matrices]).T))
        progress.advance(len(batch))
    for role, column in layout.texts.items():
        if not written[role] and progress.done > 1:
            raise FileError(batch.origin.path, f"the column {column!r} is empty in every row", "name another column")
    if progress.done > 4 and layout.numbers and all(_ends_with_sums(entry[role]) for role in layout.numbers):
        warn(batch.location(len(batch) - 1), "holds the sums of the rows above and is kept; remove it if it is a total")
    entry.values |= {"rows": progress.done, "categories": {role: list(known) for role, known in codes.items()}}


def _ends_with_sums(matrix: np.ndarray) -> bool:
    """Return True if the last row is the sum of the others. Only delimited text drops a row that is labelled Total."""
    last, others = matrix[-1], matrix[:-1]
    columns = np.flatnonzero(~np.isnan(last))
    is_sum = all(np.isclose(np.nansum(others[:, at]), last[at], rtol=1e-3) for at in columns)
    return is_sum and any(last[at] and np.count_nonzero(others[:, at]) > 1 for at in columns)


def _matrix(batch: Table, column: str, widths: dict[str, int]) -> np.ndarray:
    """Return a column of numbers, or of lists of numbers, as (rows, width). The table's first row sets the width."""
    cells = batch.columns[column]
    width = widths.setdefault(column, len(cells[0]) if isinstance(cells[0], list) else 0)
    if not width:
        return np.asarray(batch.numbers(column, missing=np.nan))[:, None]
    matrix = np.empty((len(cells), width))
    for row, cell in enumerate(cells):
        try:
            matrix[row] = cell if isinstance(cell, list) and len(cell) == width else np.nan
        except TypeError, ValueError, OverflowError:
            matrix[row] = np.nan
    if len(invalid := np.flatnonzero(~np.isfinite(matrix).all(1))):
        raise batch.error(int(invalid[0]), column, f"but must be a list of {width} finite numbers")
    return matrix
