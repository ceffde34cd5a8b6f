"""Files of data sets that are read once: a process that others are forked from keeps them for all."""

import os
from collections.abc import Callable
from functools import wraps
from typing import Any

from torch import Tensor

_kept: dict[Any, Any] | None = None
_tensors: set[int] = set()
"""Ids of the tensors that were read or derived. They are never freed, so no other tensor gets their ids."""
DERIVED_BYTES = 512 << 20
"""Memory for derived tensors. It holds the training sets of three splits of MNIST."""
_room = 0


def keep() -> None:
    """Keep from now on what `kept` functions read."""
    global _kept
    _kept = {}
    _set_room(DERIVED_BYTES)
    os.register_at_fork(after_in_child=lambda: _set_room(0))  # no other job could use what a fork keeps


def room() -> int:
    """Return the bytes that are left for derived tensors."""
    return _room


def _set_room(size: int) -> None:
    global _room
    _room = size


def kept[**P, R](read: Callable[P, R]) -> Callable[P, R]:
    """Decorate a function that reads files and returns tensors, which nobody may change in place.

    It is called as it is, unless `keep` was called: then once for the same arguments.
    """

    @wraps(read)
    def remembered(*arguments: P.args, **named: P.kwargs) -> R:
        if _kept is None:
            return read(*arguments, **named)
        key = (read, *arguments, *sorted(named.items()))
        if key not in _kept:
            _kept[key] = new = read(*arguments, **named)
            _tensors.update(id(one) for one in (new if isinstance(new, tuple) else vars(new).values()))
        found: R = _kept[key]
        return found

    return remembered


def derived[R](compute: Callable[..., R]) -> Callable[..., R]:
    """Decorate a pure function that takes a pass over tensors. It is called once for tensors that are kept.

    A tensor that it returns is kept too, if there is room. Nobody may change it in place.
    """
    results: dict[Any, R] = {}

    @wraps(compute)
    def remembered(*arguments: Any) -> R:
        if not all(id(one) in _tensors for one in arguments if isinstance(one, Tensor)):
            return compute(*arguments)
        key = tuple((id(one), one._version) if isinstance(one, Tensor) else one for one in arguments)
        if key not in results:
            result = compute(*arguments)
            if isinstance(result, Tensor):
                if result.nbytes > _room:
                    return result
                _set_room(_room - result.nbytes)
                _tensors.add(id(result))
            results[key] = result
        return results[key]

    return remembered
