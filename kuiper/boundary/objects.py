"""A snapshot of the Python objects that the user's code can change: attributes, containers, tensors and globals."""

import logging
import math
import operator
import sys
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, filterfalse, islice
from types import FunctionType, ModuleType
from typing import Any, Literal, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, Dataset

from kuiper._base.tensors import storage_of
from kuiper._base.user_code import undoing_writes
from kuiper.boundary import places
from kuiper.boundary.kinds import TENSOR_HOOKS, is_described, is_iterator, is_users_module, slots_of
from kuiper.boundary.places import ABSENT, Entries, Items, Place, Unrestorable
from kuiper.boundary.views import views_in
from kuiper.boundary.walk import Form, form_of, parts_of, table_of, walk
from kuiper.errors import JobFailed

log = logging.getLogger(__name__)

Keys = tuple[Any, ...]
"""The keys and indices that lead to an object, beginning with the name of a root."""
MODEL = "model"
"""The name of the root that is the job's module."""
_TABLES = ("_modules", "_parameters", "_buffers")
_LONGEST, _COPIED_BYTES = 10_000, 1 << 28
"""The items of a longer container are not searched, and arrays beyond this total size are not copied."""
_MOST_IN_DATASET = 256
"""So many small objects of a dataset are searched."""
_LARGE_IN_DATASETS, _COPIED_IN_DATASETS = 16, 1 << 22
"""So many larger parts of datasets are watched, and copied up to this total size. The rest is taken to be constant."""
_SLOTS, _HOOKS = ("slots",), ("hooks",)
_hook_tables = operator.attrgetter(*TENSOR_HOOKS)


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
    """A snapshot of all mutable objects that can be reached from some roots.

    Args:
        roots: by name.
        model: a module among them whose parameters, buffers and modes the caller loads and restores itself.
        modules: names of Python modules that count as the user's, even if they are installed.
        with_code: True to include the variables of the user's modules, classes and functions.
        skipped: objects that are left out.
        values: what is kept of tensors and arrays. A "copy" can undo their changes, and a "checksum" can find them.

    Attributes:
        by_path, paths: the objects that were found, and their paths by `id`.
        arrays: the tensors and arrays among them.
        opaque: those among them whose changes the snapshot does not see.
        weights: the paths of the model's parameters and buffers, and of their views.
    """

    def __init__(
        self,
        roots: Mapping[str, Any],
        model: nn.Module | None = None,
        modules: Collection[str] = (),
        with_code: bool = False,
        skipped: Iterable[Any] = (),
        values: Literal["copy", "checksum", "none"] = "copy",
    ) -> None:
        self.roots = roots
        self.by_path: dict[Keys, Any] = {}
        self.paths: dict[int, Keys] = {id(each): () for each in skipped}
        self.places: dict[Keys, Place] = {}
        self._with_code, self._free = with_code, _COPIED_BYTES
        self.modules, self._values = modules, values
        self.arrays: dict[Keys, Any] = {}
        self.opaque: dict[Keys, Any] = {}
        self.weights: list[Keys] = []
        self._aliases: dict[Keys, Keys] = {}
        self._ignores = {} if model is None else _managed_entries(model)
        self._loaded = set() if model is None else set(map(storage_of, chain(model.parameters(), model.buffers())))
        self._room: dict[Keys, int] = {}  # by dataset
        self._shared: list[tuple[Keys, places.SharedSamples]] = []  # each after its dataset
        self._large_parts = 0 if with_code else _LARGE_IN_DATASETS
        self._free_in_datasets = _COPIED_IN_DATASETS if values == "copy" else _COPIED_BYTES
        walk([((name,), each, Keys()) for name, each in roots.items()], self._search)
        self._tables, self._hooked, self._others = [], [], {}
        for path, place in self.places.items():
            if type(place) in (Entries, places.OrderedEntries, Items):
                self._tables.append(place.live)
            elif type(place) is places.TensorHooks:
                self._hooked.append(place.live)
            else:
                self._others[path] = place
        self._tensors = [each for each in self._others.values() if isinstance(each, places.TensorValues)]
        self._remember()

    def _search(self, found: tuple[Keys, Any, Keys]) -> Iterable[tuple[Keys, Any, Keys]]:
        """Note an object, which comes between its path and that of any dataset around it. Return its parts likewise."""
        path, value, dataset = found
        if (form := form_of(value)) is Form.VALUE:
            return ()
        if id(value) in self.paths:
            self._aliases[path] = self.paths[id(value)]
            return ()
        self.by_path[path], self.paths[id(value)] = value, path
        if form is Form.ARRAY:
            self.arrays[path] = value
        if not dataset and Dataset in type(value).__mro__:
            dataset, self._room[path] = path, 0 if self._with_code else _MOST_IN_DATASET
        if dataset:
            if (size := _size_in_dataset(value)) <= self._room[dataset]:
                self._room[dataset] -= size
            elif not self._admit_large(path, value, dataset):
                self.opaque[path] = value
                return ()
        return [((*path, key), each, dataset) for key, each in self._visit(path, value, form)]

    def _admit_large(self, path: Keys, value: Any, dataset: Keys) -> bool:
        """Return True if a large part of a dataset is treated like any other array. Otherwise, it may be guarded."""
        is_dense = type(value) is Tensor and value.layout is torch.strided
        is_array = is_dense or (type(value) is np.ndarray and value.dtype.kind in "biuf")
        is_small = _size_in_dataset(value) <= _MOST_IN_DATASET
        if is_small or not (self._large_parts and (is_array or form_of(value) is Form.CONTAINER)):
            return False
        self._large_parts -= 1
        if is_array and value.nbytes <= self._free_in_datasets:
            self._free_in_datasets -= value.nbytes
            return True
        if self._values == "copy":
            with suppress(RuntimeError):  # Some dtypes cannot be indexed, and inference tensors have no version.
                self.places[path] = samples = places.SharedSamples(value)
                self._shared.append((dataset, samples))
        return False

    def _first_path(self, path: Keys) -> Keys:
        """Return the path under which an object was found, given any path that leads to it."""
        if path in self.by_path:
            return path
        found: Keys = ()
        for key in path:
            found = self._aliases.get((*found, key), (*found, key))
        return found

    def find(self, path: Keys) -> Any:
        """Return the object that was at a path when the snapshot was taken, or None."""
        return self.by_path.get(self._first_path(path))

    def saved_fingerprint(self, array: Any) -> Any:
        """Return the fingerprint that a NumPy array has once its changes are undone, or None if it was not copied."""
        place = self.places.get(self.paths.get(id(array), ()))
        return place.saved_fingerprint if isinstance(place, places.ArrayValues) and type(array) is np.ndarray else None

    def require_copied(self, changed: Iterable[Keys]) -> None:
        """Raise JobFailed if one of some changed objects is too large for the snapshot to undo that."""
        for path in changed:
            value: Any = self.by_path.get(path)
            name = Change(path, None, None).name
            if isinstance(self.places.get(path), places.SharedSamples):
                raise JobFailed(
                    f"a call overwrites samples in {name}, a part of a Dataset that is too large to copy for each node",
                    "create the Dataset in the first call of a callable class and keep it on `self`, or keep its "
                    "tensors in `state`",
                )
            if isinstance(self.places.get(path), Unrestorable):
                size = f"{value.nbytes / 1e6:,.0f} MB; the limit is {_COPIED_BYTES / 1e6:,.0f} MB for all arrays"
            elif form_of(value) is Form.CONTAINER and not self._is_searched(value):
                size = f"{len(value):,} items; the limit is {_LONGEST:,}"
            else:
                continue
            message = f"a call changes {name}, which is too large to copy for each node ({size})"
            raise JobFailed(message, "create it in `state` instead of __init__, with only the node's own part")

    def beside_caches(self, changes: Collection[Change]) -> set[Keys]:
        """Return the paths of those changes that lie in a dataset whose shared cache a call has filled."""
        found: set[Keys] = set()
        for dataset, samples in self._shared:
            paths = {each.path for each in changes if each.path[: len(dataset)] == dataset}
            if paths and samples.is_filled():
                found |= paths
        return found

    def _remember(self) -> None:
        """Note the contents of all containers in flat lists, which take microseconds to compare."""
        self._hooks = list(map(_hook_tables, self._hooked))
        filled = [each for each in self._tables if each]
        self._empty = [each for each in self._tables if not each]
        self._views = [each.values() if hasattr(each, "values") else each for each in filled]
        self._lengths, self._items = list(map(len, filled)), list(chain.from_iterable(self._views))

    def changes(self, thorough: bool = True, undo: bool = False, between_calls: bool = False) -> list[Change]:
        """Return the changes since the snapshot, and undo them if asked. See `TensorValues` for `thorough`.

        With `between_calls`, large tensors are only sampled, even those that calls have changed before.
        """
        is_same = (
            not any(self._empty)
            and list(map(len, self._views)) == self._lengths
            and all(map(operator.is_, chain.from_iterable(self._views), self._items))
            and list(map(_hook_tables, self._hooked)) == self._hooks
        )
        if is_same and not self._others:
            return []
        compared = self._others if is_same else self.places
        if between_calls:
            compared = {path: place for path, place in compared.items() if not place.seems_unchanged()}
        known = places.compared_on_gpu(self._tensors)
        found = [
            Change(path, *each)
            for path, place in compared.items()
            for each in (known[place] if place in known else place.changes(thorough)).items()
        ]
        if not (is_same or found):
            self._remember()
        if undo:
            self.undo(found)
        return found

    def undo(self, changes: Collection[Change]) -> None:
        """Undo the result of `changes`."""
        if changes:
            for path in dict.fromkeys(each.path for each in changes):
                self.places[path].restore()
            self._remember()

    def restore(self) -> list[Change]:
        """Undo all changes, and return them."""
        return self.changes(undo=True)

    def redo(self, changes: Iterable[Change]) -> None:
        for path, key, value in changes:
            if place := self.places.get(self._first_path(path)):
                place.write(key, value)

    def _visit(self, path: Keys, value: Any, form: Form) -> Iterable[tuple[Any, Any]]:
        """Take the snapshot of one object, and return those that it holds, with their keys."""
        kind = type(value)
        if form is Form.CONTAINER:
            has_attributes = kind.__module__ not in ("builtins", "collections") and kind.__dictoffset__
            return chain(self._visit_container(path, value), [(None, table_of(value))] if has_attributes else ())
        if form is Form.ARRAY:
            try:
                self._visit_array(path, value)
            except RuntimeError, ValueError:  # A tensor that is lazy, or was made under `vmap`, has no values.
                return ()
            return self._visit_hooks(path, value) if issubclass(kind, Tensor) else ()
        if form is Form.DEFINITION:
            return self._visit_definition(path, value)
        if form is Form.CELL:
            self.places[path] = places.Cell(value)
            return parts_of(value)
        if form is Form.BOUND:
            is_kuipers = isinstance(value, partial) and str(getattr(value.func, "__module__", "")).startswith("kuiper.")
            return islice(parts_of(value), 1 if is_kuipers else None)
        if form is Form.GENERATOR:
            with suppress(NotImplementedError):  # SystemRandom has no state.
                self.places[path] = places.GeneratorState(value)
        elif self._values == "checksum" and len(path) == 2 and path[0] != MODEL and _saves_itself(kind):
            self.places[path] = places.StateDict(value)
        elif is_described(kind, self.modules) and not (issubclass(kind, DataLoader) and _keeps_workers(value)):
            return self._visit_instance(path, value)
        else:
            self.opaque[path] = value
            if self._with_code and is_iterator(value):
                self.places[path] = Unrestorable(value)
        return ()

    def _visit_instance(self, path: Keys, value: Any) -> Iterator[tuple[Any, Any]]:
        kind: Any = type(value)
        if kind.__dictoffset__:
            yield from self._entries(path, table_of(value))
        if slots_of(kind):
            self.places[(*path, _SLOTS)] = places.Slots(value)
            yield from parts_of(value)
        yield "__class__", kind

    def _visit_container(self, path: Keys, value: Any) -> Iterable[tuple[Any, Any]]:
        if isinstance(value, dict):
            entries = self._entries(path, value)
            if value and str(path[-1]).endswith("_hooks"):  # Their ids differ between processes.
                return [((index,), each) for index, each in enumerate(value.values())]
            if value and not (self._with_code or id(value) in self._ignores):
                self.places[path] = places.OrderedEntries(value)
            return entries
        if not isinstance(value, tuple):
            self.places[path] = Items(value)
        if isinstance(value, set) or not self._is_searched(value):
            return ()
        if self._with_code and (views := views_in(value)):
            unseen = filterfalse(self.paths.__contains__, map(id, chain(views.tensors, views.arrays)))
            self.paths.update(dict.fromkeys(unseen, ()))
            return [(("base", index), each) for index, each in enumerate(views.bases)]
        return parts_of(value)

    def _is_searched(self, container: Collection[Any]) -> bool:
        return len(container) <= _LONGEST or self._values == "checksum"

    def _entries(self, path: Keys, table: Any, owner: Any = None) -> Iterable[tuple[Any, Any]]:
        ignores = partial(_is_definition, owner is not None) if self._with_code else self._ignores.get(id(table))
        self.places[path] = Entries(table, ignores, owner if isinstance(owner, type) else None)
        if not (table and self._is_searched(table)):
            return ()
        parts = parts_of(table)
        return parts if owner is None else [(name, each) for name, each in parts if not name.startswith("__")]

    def _visit_array(self, path: Keys, value: Any) -> None:
        is_tensor = isinstance(value, Tensor)
        if isinstance(value, np.memmap) or (is_tensor and (value.layout is not torch.strided or not value.is_leaf)):
            self.opaque[path] = value
        elif is_tensor and storage_of(value) in self._loaded:
            self.weights.append(path)
        elif self._values == "none":
            return
        elif self._values == "checksum":
            self.places[path] = places.Checksum(value)
        elif value.nbytes > self._free:
            self.places[path] = Unrestorable(value)
        elif not is_tensor or value.data_ptr():
            self._free -= value.nbytes
            self.places[path] = (places.TensorValues if is_tensor else places.ArrayValues)(value)

    def _visit_hooks(self, path: Keys, tensor: Tensor) -> Iterator[tuple[Any, Any]]:
        if type(tensor) is Tensor or isinstance(tensor, nn.Parameter):
            yield None, table_of(tensor)
        if tensor.requires_grad and tensor.is_leaf:
            self.places[(*path, _HOOKS)] = places.TensorHooks(tensor)
            yield from parts_of(tensor)

    def _visit_definition(self, path: Keys, value: Any) -> Iterable[tuple[Any, Any]]:
        module = value.__name__ if isinstance(value, ModuleType) else value.__module__
        is_users = is_users_module(module, self.modules)
        if not (is_users and self._with_code):
            if isinstance(value, ModuleType):
                self.opaque[path] = value
            if is_users and isinstance(value, FunctionType) and "<locals>" in value.__qualname__:
                is_wrapper = value.__globals__.get("__name__") != module
                return () if is_wrapper else zip(value.__code__.co_freevars, value.__closure__ or (), strict=True)
            return ()
        return [*self._entries(path, table_of(value), value), *parts_of(value)]


def _size_in_dataset(value: Any) -> int:
    """Return the number of objects that a part of a dataset counts as."""
    if isinstance(value, Tensor | np.ndarray):
        return 1 + _MOST_IN_DATASET * math.prod(value.shape) * value.itemsize // places.SMALL_BYTES
    return len(value) if isinstance(value, dict | list | set | deque | tuple) else 1


def _keeps_workers(loader: Any) -> bool:
    """Return True for a DataLoader that nodes have to share, since each would start processes of its own."""
    return bool(getattr(loader, "persistent_workers", False))


def _saves_itself(kind: type) -> bool:
    """Return True for a class whose `state_dict()` may hold more than kuiper finds in its attributes."""
    if issubclass(kind, nn.Module | torch.optim.Optimizer | torch.optim.lr_scheduler.LRScheduler):
        return issubclass(kind, torch.jit.ScriptModule)
    return hasattr(kind, "state_dict") and hasattr(kind, "load_state_dict")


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

    The list that it yields holds the names of the changed variables after the block. Writes to files are undone too.

    Args:
        model: is left alone, even if a global variable refers to it.
        reported: the variables that cannot be restored and have had their warning. New ones are added.
    """
    skipped = () if model is None else chain(model.modules(), model.parameters(), model.buffers())
    objects = Objects({name: sys.modules.get(name) for name in modules}, None, modules, with_code=True, skipped=skipped)
    names: list[str] = []
    try:
        with undoing_writes(removes_new=True):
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
