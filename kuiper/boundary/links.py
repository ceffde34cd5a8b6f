"""Keeps the parts of a `state` that the owner's other objects also hold, such as the tensors of an optimizer.

A `state` is copied after each call, which would separate the two. A *link* is a `Change` whose value is such a part,
and whose key is the part's path in `state`. It is stored with the owner's other changes, and so keeps its aliases.
"""

from collections.abc import Iterable
from typing import Any

import numpy as np
from torch import Tensor

from kuiper._base.tensors import storage_of
from kuiper.boundary.codec.lost import Lost
from kuiper.boundary.objects import Change, Keys, Objects
from kuiper.boundary.state import leaves_by_path

_STATE = ("state",)


def find_links(state: dict[Any, Any], objects: Objects, held: Iterable[Any]) -> list[Change]:
    """Return the links of a state. The model's weights have none, so `state` gets copies of them.

    Args:
        held: the objects that the owner may have created or changed since the snapshot `objects`.
    """
    current = Objects({"": list(held)}, modules=objects.modules, skipped=[state], values="none")
    arrays = [*current.arrays.values(), *objects.arrays.values()]
    weights = {_memory_of(objects.by_path[path]) for path in objects.weights}
    memory = set(map(_memory_of, arrays)) - weights - {0}

    def is_linked(part: Any) -> bool:
        if isinstance(part, Tensor | np.ndarray):
            return _memory_of(part) in memory
        is_held = id(part) in current.paths or id(part) in objects.paths
        return is_held and part is not state and not isinstance(part, tuple)

    return [Change(_STATE, keys, part) for keys, part in leaves_by_path(state, stop=is_linked) if is_linked(part)]


def restore_links(state: dict[Any, Any], changes: Iterable[Change]) -> None:
    """Replace parts of a state by the values of the links among some changes."""
    for path, keys, value in changes:
        if path == _STATE and not isinstance(value, Lost):
            _replaced(state, keys, value)


def _replaced(tree: Any, keys: Keys, value: Any) -> Any:
    """Return a tree with a new value at a path. Only tuples are not changed in place."""
    if not keys:
        return value
    items = list(tree) if isinstance(tree, tuple) else tree
    items[keys[0]] = _replaced(tree[keys[0]], keys[1:], value)
    return getattr(tree, "_make", tuple)(items) if isinstance(tree, tuple) else tree


def _memory_of(value: Tensor | np.ndarray) -> int:
    """Return an address that a tensor or an array shares with its views, or 0 if it has none."""
    while isinstance(value, np.ndarray) and isinstance(value.base, np.ndarray | Tensor):
        value = value.base
    if isinstance(value, np.ndarray):
        return value.ctypes.data
    return storage_of(value) if value.grad_fn is None else 0
