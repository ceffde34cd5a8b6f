"""Changes to a module as plain data, which a peer can send to the observer. They name no class or function."""

import copy
from collections.abc import Callable, Iterable
from typing import Any

from kuiper.boundary.codec.lost import Lost
from kuiper.boundary.objects import Change, Objects

_REFERENCE = "(reference)"


def to_plain(changes: Iterable[Change], objects: Objects) -> list[Any]:
    """Return the changes as tuples, with a tagged path in place of each object of the snapshot."""

    def refer(value: Any) -> Any:
        is_known = id(value) in objects.paths and not isinstance(value, tuple)
        return (_REFERENCE, objects.paths[id(value)]) if is_known else value

    return [(path, *_mapped(refer, (key, value))) for path, key, value in changes]


def from_plain(
    tree: Iterable[Any], objects: Objects, convert: Callable[[Any], Any] = lambda same: same
) -> list[Change]:
    """Return the changes of `to_plain`. `convert` may replace other values."""

    def resolve(value: Any) -> Any:
        if tag_of(value) != _REFERENCE:
            return convert(value)
        found = objects.find(value[1])
        return Lost(Change(value[1], None, None).name) if found is None else found

    return [Change(path, _mapped(resolve, key), _mapped(resolve, value)) for path, key, value in tree]


def tag_of(value: Any) -> str:
    """Return the first item of a pair that begins with a string, or ""."""
    return value[0] if type(value) is tuple and len(value) == 2 and isinstance(value[0], str) else ""


def _mapped(convert: Callable[[Any], Any], value: Any) -> Any:
    """Return a copy of nested containers, in which `convert` has replaced some keys, items or containers."""
    if (converted := convert(value)) is not value:
        return converted
    if isinstance(value, dict) and type(value).__module__ in ("builtins", "collections"):
        mapped = copy.copy(value)
        mapped.clear()
        mapped.update({_mapped(convert, key): _mapped(convert, each) for key, each in value.items()})
        return mapped
    return type(value)(_mapped(convert, each) for each in value) if type(value) in (list, tuple) else value
