"""The fast path for large delimited files: pandas parses the blocks that need no repair, warning or error.

Blank lines, line breaks within cells, thousands separators or a host without pandas leave a file to the `csv` module,
which is several times slower.
"""

from __future__ import annotations

import io
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np
import pandas

from kuiper.files.cells import MISSING, Origin
from kuiper.files.dialect import Dialect

# Before 3.1, the default parser may round the last digit differently from `float`.
_EXACT = {"float_precision": "round_trip"} if np.lib.NumpyVersion(pandas.__version__) < "3.1.0" else {}


def parse_block(
    block: str,
    dialect: Dialect,
    origin: Origin,
    header: Sequence[str],
    positions: Mapping[str, int],
    numeric: Collection[str],
) -> dict[str, Any] | None:
    """Return the columns of a block of lines, or None unless each line is one regular row.

    The `numeric` columns become float64 arrays, with NaN for missing values. The others become lists of strings.
    """
    data, numbers = block.encode(), {at for name, at in positions.items() if name in numeric}
    if b"\0" in data or numbers & {at for name, at in positions.items() if name not in numeric}:
        return None
    try:
        frame = pandas.read_csv(
            io.BytesIO(data),
            sep=dialect.separator,
            header=None,
            skipinitialspace=dialect.padded,
            quoting=0 if dialect.quoted else 3,
            decimal=origin.mark or ".",
            dtype={at: object for at in range(len(header)) if at not in numbers},
            na_values=dict.fromkeys(numbers, MISSING),
            keep_default_na=False,
            low_memory=False,
            **_EXACT,
        )
    except (ValueError, OverflowError):
        return None
    characters, last = np.frombuffer(data, np.uint8), frame.iloc[:, -1].to_numpy()
    if frame.shape != (np.count_nonzero(characters[:-1] == ord("\n")) + 1, len(header)):
        return None
    if not all(last.tolist()) if last.dtype == object else np.isnan(last).any():  # pandas pads short rows
        separators = np.count_nonzero(characters == ord(dialect.separator))
        if b'"' in data or separators != frame.size - len(frame):
            return None
    columns: dict[str, Any] = {}
    for name, at in positions.items():
        if at not in numbers:
            columns[name] = frame[at].tolist()
            continue
        values = frame[at].to_numpy()
        if values.dtype.kind not in "biuf" or np.isinf(values).any():
            return None
        if not origin.marks.get(name) and values.dtype.kind == "f" and (values % 1 > 0).any():
            origin.marks[name] = origin.mark or "."
        columns[name] = values.astype(np.float64, copy=False)
    numbers_first = sorted(positions, key=lambda name: name not in numeric)
    return columns if any(_is_data(columns[name], header[positions[name]]) for name in numbers_first) else None


def _is_data(cells: Any, title: str) -> bool:
    """Return True if a column shows that no row is blank or repeats the header."""
    if isinstance(cells, np.ndarray):
        return not np.isnan(cells).any()
    return title not in cells and all(map(str.strip, cells))
