"""Files of data sets that are read once: a process that others are forked from keeps them for all."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")
_kept: dict[Any, Any] | None = None


def keep() -> None:
    """Keep from now on what `kept` functions read."""
    global _kept
    _kept = {}


def kept(read: Callable[P, R]) -> Callable[P, R]:
    """Decorate a function that reads files and returns tensors, which nobody may change in place.

    It is called as it is, unless `keep` was called: then once for the same arguments.
    """

    @wraps(read)
    def remembered(*arguments: P.args, **named: P.kwargs) -> R:
        if _kept is None:
            return read(*arguments, **named)
        key = (read, *arguments, *sorted(named.items()))
        if key not in _kept:
            _kept[key] = read(*arguments, **named)
        found: R = _kept[key]
        return found

    return remembered
