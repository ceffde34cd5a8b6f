"""A snapshot of the Python objects that the user's code can change: attributes, containers, tensors and globals."""

from __future__ import annotations

import logging
import operator
import sys
from argparse import Namespace
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import is_dataclass
from functools import cache, partial
from itertools import chain
from pathlib import Path
from types import CellType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from kuiper._base.tensors import storage_of
from kuiper._base.user_code import is_own
from kuiper.boundary import places
from kuiper.boundary.attributes import GENERATORS
from kuiper.boundary.places import ABSENT, Entries, Items, Place, Unrestorable
from kuiper.boundary.watch import LIBRARIES, VALUES

log = logging.getLogger(__name__)

Keys = tuple[Any, ...]
"""The keys and indices that lead to an object, beginning with the name of a root."""
_SEARCHED = (nn.Module, torch.optim.Optimizer, torch.optim.lr_scheduler.LRScheduler, Namespace, SimpleNamespace)
"""The classes of libraries whose attributes are included. Others, such as files and loggers, are left alone."""
_TABLES = ("_modules", "_parameters", "_buffers")
_LONGEST, _COPIED_BYTES = 10_000, 1 << 28
"""The items of a longer container are not searched, and arrays beyond this total size are not copied."""


class Change(NamedTuple):
    """The new value of one entry of the object at `path`, or of the whole object if `key` is None."""

    path: Keys
    key: Any
    value: Any

    @property
    def name(self) -> str:
        """The variable or attribute, such as `model.head.width`."""
        return ".".join(each for each in (*self.path, self.key) if isinstance(each, str) and each not in _TABLES)


class Objects:
    """A snapshot of all mutable objects that can be reached from some roots. Datasets are left out.

    Args:
        roots: by name.
        model: a module among them whose parameters, buffers and modes the caller loads and restores itself.
        modules: names of Python modules that count as the user's, even if they are installed.
        with_code: True to include the variables of the user's modules, classes and functions.
        skipped: objects that are left out.

    Attributes:
        by_path, paths: the objects that were found, and their paths by `id`.
    """

    def __init__(
        self,
        roots: Mapping[str, Any],
        model: nn.Module | None = None,
        modules: Collection[str] = (),
        with_code: bool = False,
        skipped: Iterable[Any] = (),
    ) -> None:
        self.by_path: dict[Keys, Any] = {}
        self.paths: dict[int, Keys] = {id(each): () for each in skipped}
        self.places: dict[Keys, Place] = {}
        self._with_code, self._free = with_code, _COPIED_BYTES
        self._modules = {name for name in modules if name.partition(".")[0] not in LIBRARIES}
        self._ignores = {} if model is None else _managed_entries(model)
        self._loaded = set() if model is None else set(map(storage_of, chain(model.parameters(), model.buffers())))
        waiting: deque[tuple[Keys, Any]] = deque(((name,), each) for name, each in roots.items())
        while waiting:
            path, value = waiting.popleft()
            if not (issubclass(type(value), VALUES) or id(value) in self.paths):
                self.by_path[path], self.paths[id(value)] = value, path
                for key, each in self._visit(path, value):
                    waiting.append(((*path, key), each))
        tables = {path: each.live for path, each in self.places.items() if type(each) in (Entries, Items)}
        self._others = {path: each for path, each in self.places.items() if path not in tables}
        self._tables = list(tables.values())
        self._remember()

    def _remember(self) -> None:
        """Note the contents of all containers in flat lists, which take microseconds to compare."""
        filled = [each for each in self._tables if each]
        self._empty = [each for each in self._tables if not each]
        self._views = [each.values() if hasattr(each, "values") else each for each in filled]
        self._lengths, self._items = list(map(len, filled)), list(chain.from_iterable(self._views))

    def changes(self, thorough: bool = True, undo: bool = False) -> list[Change]:
        """Return the changes since the snapshot, and undo them if asked. See `TensorValues` for `thorough`."""
        is_same = (
            not any(self._empty)
            and list(map(len, self._views)) == self._lengths
            and all(map(operator.is_, chain.from_iterable(self._views), self._items))
        )
        if is_same and not self._others:
            return []
        compared = self._others if is_same else self.places
        found = [Change(path, *each) for path, place in compared.items() for each in place.changes(thorough).items()]
        for path in dict.fromkeys(each.path for each in found) if undo else ():
            self.places[path].restore()
        if not is_same and (undo or not found):
            self._remember()
        return found

    def restore(self) -> list[Change]:
        """Undo all changes, and return them."""
        return self.changes(undo=True)

    def redo(self, changes: Iterable[Change]) -> None:
        for path, key, value in changes:
            if path in self.places:
                self.places[path].write(key, value)

    def _visit(self, path: Keys, value: Any) -> Iterable[tuple[Any, Any]]:
        """Take the snapshot of one object, and return those that it holds, with their keys."""
        kind = type(value)
        if issubclass(kind, dict):
            return self._entries(path, value)
        if issubclass(kind, list | set | deque | tuple):
            if not issubclass(kind, tuple):
                self.places[path] = Items(value)
            return enumerate(value) if len(value) <= _LONGEST and not issubclass(kind, set) else ()
        if issubclass(kind, Tensor | np.ndarray):
            with suppress(RuntimeError, ValueError):  # A tensor that is lazy, or was made under `vmap`, has no values.
                self._visit_array(path, value)
            return [(None, vars(value))] if issubclass(kind, nn.Parameter) else ()
        if issubclass(kind, ModuleType | type | FunctionType | CellType):
            return self._visit_code(path, value) if self._with_code else ()
        if issubclass(kind, GENERATORS):
            with suppress(NotImplementedError):  # SystemRandom has no state.
                self.places[path] = places.GeneratorState(value)
        elif issubclass(kind, _SEARCHED) or self._is_users(kind.__module__) or _is_config(kind):
            if hasattr(value, "__dict__") and not issubclass(kind, torch.utils.data.Dataset):
                return [*self._entries(path, vars(value)), ("__class__", kind)]
        elif self._with_code and issubclass(kind, Iterator) and not hasattr(kind, "write"):
            self.places[path] = Unrestorable(value)
        return ()

    def _entries(self, path: Keys, table: Any, owner: Any = None) -> Iterable[tuple[Any, Any]]:
        ignores = partial(_is_definition, owner is not None) if self._with_code else self._ignores.get(id(table))
        self.places[path] = Entries(table, ignores, owner if isinstance(owner, type) else None)
        if not 0 < len(table) <= _LONGEST:
            return ()
        return [
            (key if type(key) in (str, int) else (index,), each)
            for index, (key, each) in enumerate(table.items())
            if owner is None or not key.startswith("__")
        ]

    def _visit_array(self, path: Keys, value: Any) -> None:
        if isinstance(value, Tensor):
            if value.layout is not torch.strided or not value.is_leaf or storage_of(value) in self._loaded:
                return
        elif isinstance(value, np.memmap):
            return
        if value.nbytes > self._free:
            self.places[path] = Unrestorable(value)
        elif not isinstance(value, Tensor) or value.data_ptr():
            self._free -= value.nbytes
            self.places[path] = (places.TensorValues if isinstance(value, Tensor) else places.ArrayValues)(value)

    def _visit_code(self, path: Keys, value: Any) -> Iterable[tuple[Any, Any]]:
        if isinstance(value, CellType):
            self.places[path] = places.Cell(value)
            return enumerate(self.places[path].saved)
        module = value.__name__ if isinstance(value, ModuleType) else value.__module__
        if not self._is_users(module):
            return ()
        parts: list[Any] = [sys.modules.get(module)]
        if isinstance(value, FunctionType):
            parts += [value.__closure__, value.__defaults__, value.__kwdefaults__]
        return [*self._entries(path, vars(value), value), *enumerate(parts)]

    def _is_users(self, module: str) -> bool:
        return module in self._modules or _is_own_file(getattr(sys.modules.get(module), "__dict__", {}).get("__file__"))


def _is_config(kind: type) -> bool:
    """Return True for the dataclasses of libraries, and the configuration classes of OmegaConf and Hugging Face."""
    package = kind.__module__.partition(".")[0]
    return package == "omegaconf" or hasattr(kind, "to_json_string") or (is_dataclass(kind) and package != "kuiper")


@cache
def _is_own_file(file: str | None) -> bool:
    return file is not None and is_own(Path(file))


def _is_definition(is_namespace: bool, key: Any, old: Any, new: Any) -> bool:
    """Return True for an entry that an import or `torch.compile` has made. Neither would make it a second time."""
    if is_namespace and key.startswith("_" if old is ABSENT else "__"):
        return True
    return old is ABSENT and isinstance(new, ModuleType | type | FunctionType)


def _managed_entries(model: nn.Module) -> dict[int, places.Ignores]:
    """Return the rules for the entries of a module that follow from its weights and mode, by the `id` of their dict."""

    def is_derived(layer: nn.Module, name: str, old: Any, new: Any) -> bool:
        is_computed = f"{name}_orig" in layer._parameters or f"{name}_v" in layer._parameters  # pruning, weight_norm
        return is_computed or name in ("training", "_flat_weights", "_flat_weight_refs")

    def is_loaded(layer: nn.Module, name: str, old: Any, new: Any) -> bool:
        if isinstance(old, nn.Module):
            return any(True for _ in chain(old.parameters(), old.buffers()))
        is_cache = name in layer._non_persistent_buffers_set
        return isinstance(old, Tensor) and not (is_cache and old.shape != getattr(new, "shape", None))

    rules: dict[int, places.Ignores] = {}
    for layer in model.modules():
        rules[id(vars(layer))] = partial(is_derived, layer)
        rules |= {id(getattr(layer, table)): partial(is_loaded, layer) for table in _TABLES}
    return rules


@contextmanager
def restoring_globals(modules: Collection[str], model: nn.Module | None, reported: set[str]) -> Iterator[list[str]]:
    """Undo what a block does to the global variables of some modules, and of the user's modules that they import.

    The list that it yields holds the names of the changed variables after the block.

    Args:
        model: is left alone, even if a global variable refers to it.
        reported: the variables that cannot be restored and have had their warning. New ones are added.
    """
    skipped = () if model is None else chain(model.modules(), model.parameters(), model.buffers())
    objects = Objects({name: sys.modules.get(name) for name in modules}, None, modules, with_code=True, skipped=skipped)
    names: list[str] = []
    try:
        yield names
    finally:
        changes = objects.restore()
    names += dict.fromkeys(each.name for each in changes)
    if lasting := {each.name for each in changes if type(objects.places[each.path]) is Unrestorable} - reported:
        reported |= lasting
        log.warning(
            "trial calls have changed the global variable %s, and kuiper cannot undo that; create it inside your "
            "function, or keep its values in `state`",
            ", ".join(sorted(lasting)),
        )
