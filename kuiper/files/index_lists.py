"""Client maps of the form {client: [sample indices]}, or a list of such lists. Nothing is executed."""

import ast
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.files.messages import FileError, quote
from kuiper.files.records import read_json
from kuiper.files.text import open_bytes, open_text, read_text

_GAP = r"(?:\s|(?://|\#|```).*\n)*"  # spaces and comments
_MAPPING = rf"""\{{{_GAP}(?:"[^"]*"|'[^']*'|[\w.()-]+)\s*:"""
_LISTS = rf"\[{_GAP}(?:[\w.]*[\[(]|\{{\s*[\dn])"
_START = re.compile(rf"{_GAP}(?:{_MAPPING}|{_LISTS})")
_JSON_LINES = re.compile(rf"{_GAP}\{{.*\}}[, \t]*(?://.*)?\n{_GAP}\ufeff?\{{")
_CLIENT_COLUMN = re.compile(r"(?:client|user)(?:.?id)?", re.IGNORECASE)
_OTHER_ENTRY = re.compile(r"(?<![a-z])(?:test|val|counts?(?![a-z])|stats|statistics)", re.IGNORECASE)
_WRAPPERS = re.compile(r"(?:\w+\.)?(?:array|tensor|u?int\d+|float\d+)")
_LIST = list | tuple | set | frozenset
WRITE_LISTS = "write {client: [positions in the training set, from 0]}, such as {0: [0, 2], 1: [1, 3]}"


def read_index_lists(path: Path) -> dict[str, list[int]] | None:
    """Return the indices of each client in JSON or a Python literal, or None if the file has another format."""
    if not _is_literal(path):
        return None
    content = _parse(path)
    return None if _is_table(content) else find_lists(content, path)


def _parse(path: Path) -> Any:
    with suppress(FileError):
        return read_json(path)
    try:
        return _value(ast.parse(read_text(path).lstrip(" \t"), mode="eval").body)
    except SyntaxError as error:
        raise FileError(f"{path}:{error.lineno}", f"is neither JSON nor Python: {error.msg}", WRITE_LISTS) from error
    except (ValueError, RecursionError, MemoryError) as error:
        raise FileError(path, f"is neither JSON nor a Python literal: {error}", WRITE_LISTS) from error


def find_lists(content: Any, path: Path) -> dict[str, list[int]]:
    """Return the indices of each client in the content of a file, where they may stand among metadata.

    Raises:
        FileError: there are several maps or none, a client appears twice, or an index is invalid.
    """
    maps = {} if _is_map(content) else dict(_inner_maps(content))
    if len(maps) > 1:
        cause = f"has several entries that may be the map: {', '.join(list(maps)[:5])}"
        raise FileError(path, cause, f"keep only one, or {WRITE_LISTS}")
    if _is_flat(content):
        raise FileError(path, f"holds no lists of indices, but {quote(content)}", WRITE_LISTS)
    lists: dict[str, list[int]] = {}
    for client, indices in _items(next(iter(maps.values()), content)):
        if str(client) in lists:
            raise FileError(path, f"lists client {quote(client)} twice", "give each client one list")
        if not isinstance(indices, _LIST):
            raise FileError(path, f"has {quote(indices)} for client {quote(client)}, which is not a list", WRITE_LISTS)
        # Lists that NumPy has appended to an empty array hold floats.
        if wrong := [each for each in indices if type(each) not in (int, float) or each < 0 or each % 1]:
            raise FileError(path, f"has {quote(wrong[0])} among the indices of client {quote(client)}", WRITE_LISTS)
        lists[str(client)] = list(map(int, indices))
    return lists


def _items(content: Any) -> list[tuple[Any, Any]]:
    if isinstance(content, dict):
        return list(content.items())
    return list(enumerate(content)) if isinstance(content, list | tuple) else []


def _is_flat(content: Any) -> bool:
    return not any(isinstance(each, _LIST | dict) for _, each in _items(content))


def _is_map(content: Any) -> bool:
    items = _items(content)
    return bool(items) and all(isinstance(each, _LIST) and _is_flat(each) for _, each in items)


def _inner_maps(content: Any, prefix: str = "", depth: int = 3) -> Iterator[tuple[str, Any]]:
    """Yield the entries that have the form of a map, except for clients, test splits and statistics."""
    for name, value in content.items() if isinstance(content, dict) and depth else ():
        if str(name).isdecimal() or _OTHER_ENTRY.search(str(name)):
            continue
        if not _is_map(value):
            yield from _inner_maps(value, f"{prefix}{name}.", depth - 1)
        elif "train" not in value:  # The keys of {"train": [...], "test": [...]} are not clients.
            yield f"{prefix}{name}", value


def _is_table(content: Any) -> bool:
    """Return True for a JSON object of columns, as pandas writes it or with a column of clients."""
    columns = {str(name): each for name, each in _items(content) if isinstance(each, list | dict) and _is_flat(each)}
    is_frame = all(isinstance(each, dict) for _, each in _items(content))
    pattern = _CLIENT_COLUMN.search if is_frame else _CLIENT_COLUMN.fullmatch
    return any(map(pattern, columns))


def _is_literal(path: Path) -> bool:
    """Tell one mapping or a list of lists from pickles, delimited text and JSON records."""
    if not path.is_file():  # a pipe can be read only once
        return False
    with open_bytes(path) as stream:
        if not re.search(rb"[{\[]", stream.read(4096)):
            return False
    with suppress(FileError), open_text(path) as text:
        start = text.read(4096) + text.readline() + text.read(4096)
        return bool(_START.match(start)) and not _JSON_LINES.match(start)
    return False


def _value(node: ast.expr | None) -> Any:
    """Return the value of a literal, which may contain the printed forms of NumPy, such as `array([1, 2])`."""
    match node:
        case ast.Constant(value):
            return "..." if value is ... else value
        case ast.UnaryOp(ast.USub(), ast.Constant(int(value))):
            return -value
        case ast.List(items) | ast.Tuple(items) | ast.Set(items):
            return list(map(_value, items))
        case ast.Dict(keys, values):
            names = [str(_value(key)) for key in keys]
            if repeated := [name for name, count in Counter(names).items() if count > 1]:
                raise ValueError(f"it lists {quote(repeated[0])} twice")
            return dict(zip(names, map(_value, values), strict=True))
        case ast.Call(function, [argument]) if _WRAPPERS.fullmatch(ast.unparse(function)):
            return _value(argument)
    raise ValueError(f"it contains {quote(ast.unparse(node) if node else '**')}")
