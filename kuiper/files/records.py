"""JSON documents, and tables whose values have types: JSON records, JSON Lines and Parquet."""

import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any, TextIO

from kuiper.files.cells import Origin, Table
from kuiper.files.columns import Columns
from kuiper.files.delimited import MAX_BATCH_CELLS
from kuiper.files.messages import FileError, quote
from kuiper.files.text import open_bytes, open_text, suffix


def read_json(path: str | Path) -> Any:
    """Return the value in a JSON file.

    Raises:
        FileError: the file cannot be read, is not JSON, or gives one key of an object two values.
    """
    with open_text(path) as stream:
        return _parse(stream.read(), path)


def json_batches(path: str | Path, columns: Columns, size: int) -> Iterator[Table]:
    """Yield batches of JSON Lines, which are streamed, or of one JSON document, which is loaded whole."""
    with open_text(path) as stream:
        is_array = stream.read(4096).lstrip().startswith("[")
        stream.seek(0)
        one_per_line = stream.readline().rstrip().endswith("}") and stream.read(4096).strip()
        if is_array or (suffix(path) == ".json" and not one_per_line):
            stream.seek(0)
            content = _as_records(_parse(stream.read(), path))
            yield from _batches(lambda: enumerate(content, 1), Origin(path, has_lines=False), columns, size)
        else:
            yield from _batches(lambda: _json_lines(stream, path), Origin(path), columns, size)


def parquet_batches(path: str | Path, columns: Columns, size: int) -> Iterator[Table]:
    """Yield batches of a Parquet file, reading only the selected columns."""
    try:
        import pyarrow.parquet
    except ImportError as error:
        raise FileError(path, "reading Parquet needs pyarrow", "pip install pyarrow") from error
    origin, row = Origin(path, has_lines=False), 1
    with open_bytes(path) as stream:
        try:
            file = pyarrow.parquet.ParquetFile(stream, buffer_size=1 << 20, pre_buffer=False)
            header = file.schema_arrow.names
            positions = columns.locate(header, path, index=index_columns(file.schema_arrow))
            names = {name: header[at] for name, at in positions.items()}
            size = max(1, min(size, MAX_BATCH_CELLS // max(len(names), 1)))
            for batch in file.iter_batches(size, columns=list(names.values()), use_threads=False):
                cells = {name: batch.column(stored).to_pylist() for name, stored in names.items()}
                yield Table(origin, cells, range(row, row + len(batch)))
                row += len(batch)
        except (pyarrow.ArrowException, UnicodeDecodeError) as error:
            raise FileError(path, f"is not valid Parquet: {error}", "write the file again") from error


def index_columns(schema: Any) -> list[str]:
    """Return the columns of an Arrow schema in which pandas has stored the index of a frame."""
    return [name for name in (schema.pandas_metadata or {}).get("index_columns", ()) if isinstance(name, str)]


def _as_records(content: Any) -> list[Any]:
    """Return the rows of an array of objects, or of an object of columns, which is the default of pandas."""
    if isinstance(content, list):
        return content
    if not isinstance(content, dict) or not all(isinstance(column, list | dict) for column in content.values()):
        return [content]
    rows: dict[str, dict[str, Any]] = {}
    for name, column in content.items():
        for index, value in column.items() if isinstance(column, dict) else enumerate(column):
            rows.setdefault(str(index), {})[name] = value
    sorted_as_text = all(map(str.isdecimal, rows)) and list(rows) == sorted(rows)
    return [rows[index] for index in (sorted(rows, key=float) if sorted_as_text else rows)]


def _batches(
    records: Callable[[], Iterable[tuple[int, Any]]], origin: Origin, columns: Columns, size: int
) -> Iterator[Table]:
    keys: dict[str, Any] = {}
    wanted = {*columns.required, *columns.optional}
    for record in _objects(records(), origin):  # a key may first appear in any record
        keys |= record[1]
        if not columns.others and keys.keys() >= wanted:
            break
    if not keys:
        return
    header = list(keys)
    names = {name: header[at] for name, at in columns.locate(header, origin.path).items()}
    remaining = _objects(records(), origin)
    while batch := list(islice(remaining, max(1, min(size, MAX_BATCH_CELLS // len(header))))):
        table = Table(origin, {}, [line for line, _ in batch])
        for name, key in names.items():
            if name in columns.required and (absent := [at for at, (_, one) in enumerate(batch) if key not in one]):
                raise FileError(table.location(absent[0]), f"has no {quote(key)}", "give every record the same keys")
            table.columns[name] = [one.get(key) for _, one in batch]
        yield table


def _objects(records: Iterable[tuple[int, Any]], origin: Origin) -> Iterator[tuple[int, dict[str, Any]]]:
    for line, record in records:
        if not isinstance(record, dict):
            location = Table(origin, {}, [line]).location(0)
            raise FileError(location, f"is {quote(record)}, not an object", 'write each row as {"column": value}')
        yield line, record


def _json_lines(stream: TextIO, path: object) -> Iterator[tuple[int, Any]]:
    stream.seek(0)
    for line, text in enumerate(stream, 1):
        if text := text.strip().lstrip("\ufeff"):
            yield line, _parse(text, path, line)


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs) and any(found[key] != value for key, value in pairs):
        raise ValueError(f"the key {quote(Counter(key for key, _ in pairs).most_common(1)[0][0])} appears twice")
    return found


_DECODER = json.JSONDecoder(object_pairs_hook=_unique)


def _parse(text: str, path: object, line: int = 0) -> Any:
    try:
        return _DECODER.decode(text)
    except json.JSONDecodeError as error:
        cause = f"is not valid JSON: {error.msg} (column {error.colno}, at {quote(text[error.pos : error.pos + 20])})"
        remedy = "correct the syntax; JSON has double quotes around keys and text, and no comments or trailing commas"
        raise FileError(f"{path}:{line or error.lineno}", cause, remedy) from error
    except (ValueError, RecursionError) as error:
        raise FileError(f"{path}:{line}" if line else path, f"is not valid JSON: {error}", "correct it") from error
