"""A node's changes to attributes, as a tree that can be stored like its `state`."""

from __future__ import annotations

import copy
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from torch import Tensor, nn

from kuiper.boundary.module_copies import describe_copy, memory_of, rebuild_copy
from kuiper.boundary.objects import Change, Objects
from kuiper.boundary.places import Entries
from kuiper.boundary.state import flatten
from kuiper.errors import JobFailed

MAKE_STORABLE = "create modules and optimizers in __init__, or keep their state_dict()"
_REFERENCE, _COPY, _LOST = "(reference)", "(copy)", "(lost)"
"""The first items of pairs that stand for an object of the snapshot, a copy of its module, and any other object."""


class LostValueUsed(JobFailed):
    """The user's code has used a `Lost`."""


class Lost:
    """Replaces a value that a checkpoint could not hold. The user's code may overwrite it; any use stops the job."""

    def __init__(self, name: str) -> None:
        self._name = name

    def fail(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise LostValueUsed(
            f"{self._name} is needed from an earlier call, and the checkpoint could not hold it",
            f"{MAKE_STORABLE}; then submit the job again",
        )

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        self.fail()

    __call__ = __bool__ = __iter__ = __next__ = __len__ = __getitem__ = __setitem__ = __eq__ = fail


def to_tree(changes: Sequence[Change], objects: Objects, temporary: Container[str]) -> tuple[list[Any], list[str]]:
    """Return the tree of some changes, and the names of those whose own objects a running job has to keep.

    Of those, the tree holds the copies of the job's modules for a resumed run, unless their names are `temporary`.
    """
    seen: set[int] = set()

    def refer(value: Any) -> Any:
        if id(value) in objects.paths and not isinstance(value, tuple):
            return _REFERENCE, objects.paths[id(value)]
        return object() if isinstance(value, nn.Parameter) else value  # It would come back as a plain tensor.

    def note_memory(value: Any) -> Any:
        if isinstance(value, Tensor):
            seen.add(memory_of(value))
        return value

    def refer_or_copy(value: Any) -> Any:
        for change in changes if isinstance(value, nn.Module) and not seen else ():
            _mapped(note_memory, change.value)
        stored = isinstance(value, nn.Module) and describe_copy(value, objects, seen)
        return (_COPY, stored) if stored else refer(value)

    def converted(change: Change, convert: Callable[[Any], Any]) -> Any:
        with suppress(JobFailed, RuntimeError):  # It may be circular, or hold lazy layers.
            flatten(entry := _mapped(convert, (change.key, change.value)), strict=True)
            return entry
        return None

    tree, lacking = [], []
    for change in changes:
        if not (entry := converted(change, refer)):
            lacking.append(change.name)
            entry = None if change.name in temporary else converted(change, refer_or_copy)
            entry = entry or (change.key if isinstance(change.key, str | int) else None, (_LOST, change.name))
        tree.append((change.path, *entry))
    return tree, lacking


def from_tree(tree: Iterable[Any], objects: Objects) -> list[Change]:
    """Return the changes of `to_tree`, with a `Lost` for each entry that it lacks."""

    def resolve(value: Any) -> Any:
        kind = value[0] if type(value) is tuple and len(value) == 2 and isinstance(value[0], str) else ""
        if kind == _REFERENCE:
            return objects.by_path.get(value[1], Lost(Change(value[1], None, None).name))
        if kind == _COPY:
            return rebuild_copy(value[1], objects.by_path[value[1]["path"]])
        return Lost(value[1]) if kind == _LOST else value

    changes = [Change(path, _mapped(resolve, key), _mapped(resolve, value)) for path, key, value in tree]
    for path, key, value in changes:
        if isinstance(value, Lost) and key is None and isinstance(objects.places.get(path), Entries):
            value.fail()  # Even its key is unknown.
    return changes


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
