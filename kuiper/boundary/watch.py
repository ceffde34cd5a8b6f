"""Detects changes to the Python objects that the user's code can reach.

A forked worker has its own copy of these objects. Its results equal those of one process only as long as neither the
worker nor its parent changes them.
"""

import builtins
import copyreg
import gc
import io
import logging
import mmap
import operator
import re
import sys
import threading
import zlib
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import cache, cached_property, partial
from itertools import accumulate
from pathlib import Path, PurePath
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, MappingProxyType, ModuleType
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from kuiper._base.tensors import same_values, storage_of
from kuiper._base.user_code import is_own
from kuiper.boundary.kinds import LIBRARIES, VALUES, generator_state, is_logger
from kuiper.boundary.views import views_in
from kuiper.boundary.walk import Form, form_of, parts_of, table_of, walk

_CONSTANT = (*VALUES, range, Enum, PurePath, re.Pattern, CodeType, FrameType)
_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
_PLAIN_SAMPLES = (*_CONSTANT, *_CONTAINERS, Tensor, np.ndarray)
_OF_PYTHON = ("__builtins__", "__spec__", "__loader__", "__annotations__", "__warningregistry__")
_INCIDENTAL = (logging.Filterer, cached_property, type(cache(len)))
_MOST_OBJECTS = 500_000
_SAMPLED_ITEMS, _SAMPLED_INSTANCES = 64, 20_000
"""Of a dataset's long list, so many plain samples are searched, or so many instances, such as clients' datasets."""
_SAMPLED_ARRAYS, _SAMPLED_VALUES = 16, 256
"""Of a dataset's largest arrays, so many are compared, each in so many values."""
_WHOLE_BYTES, _ARRAY_OVERHEAD = 1 << 22, 1 << 10
"""A dataset's smallest NumPy arrays, such as its labels, are compared in all values, up to this total size."""
_MOST_RECORDS = 100_000
"""Up to this length, a dataset's list of dicts or lists is compared in all their entries."""
_SMALL_BYTES = 1 << 16
_COLUMNS = 1021
"""A prime, so that values which trade places are rarely in the same column."""


class IncidentalName(str):
    """The name of an output file, a logger or a cache, whose change is no sign of an effect on training."""


class _Found(NamedTuple):
    """An object, and the path by which it was reached. Containers that belong to kuiper are searched, not watched."""

    value: Any
    name: str
    is_data: bool
    is_watched: bool

    def parts(self) -> Iterator[_Found]:
        return (self._replace(value=each) for _, each in parts_of(self.value))


class Watch:
    """A snapshot of all objects that can be reached from some roots, and from the user's modules.

    Args:
        roots: by the names under which changes are reported.
        data: one more root, which may be too large to read at every check. Its long lists are compared item by item,
            but only some of the items are searched. Its arrays are watched by `sample`.
        managed: objects that kuiper itself restores or loads before each use. Only the attributes of tensors
            among them are searched.
        ignored: dicts, each with such a key.
        allow: the spec's `allow`, which adds installed packages to the user's modules.
        undone: tensors that get their values back after each call, so that their version counters mean nothing.

    Attributes:
        obstacle: why no check can tell whether the objects have changed; "" if one can.
        is_too_large: True if that obstacle is their number, which takes many seconds to find.
        threaded: the objects that belong to a library's background thread. They are not watched, and a fork, which
            lacks that thread, must not use them.
        addresses: of the user's other tensors and arrays, with their names.
    """

    def __init__(
        self,
        roots: Mapping[str, Any],
        data: Any,
        managed: Collection[Any] = (),
        ignored: Iterable[tuple[dict[str, Any], str]] = (),
        allow: Collection[str] = (),
        undone: Iterable[Any] = (),
    ) -> None:
        self._undone = set(map(id, undone))
        self.obstacle, self.threaded = "", list[Any]()
        self.is_too_large = False
        self.addresses: dict[int, str] = {}
        self._allowed = {name.partition(".")[0] for name in allow}
        self._names: list[str] = []
        self._loggers: list[str] = []  # the prefixes of the names of their parts
        self._live: list[Any] = []
        self._copies: list[Any] = []
        self._marks: list[tuple[str, Callable[[], Any], Any]] = []
        self._classes: dict[int, type] = {}  # of instances, by the id of their attributes
        self._ignored_keys: dict[int, set[str]] = {}
        self._ignored: list[tuple[dict[str, Any], dict[str, Any], str]] = []
        for table, key in ignored:
            self._ignored_keys.setdefault(id(table), set()).add(key)
        seeded = torch.default_generator, np.random.mtrand._rand, vars(sys.modules["random"])["_inst"]
        streams = {f"sys.{name}": vars(sys)[name] for name in ("stdin", "stdout", "stderr", "__stdout__", "__stderr__")}
        usual = [each for each in streams.values() if not self._is_users(type(each).__module__)]
        self._seen = {id(each): each for each in (*managed, *seeded, *usual, sys.modules)}
        self._unwatched: set[int] = set()
        self._data_arrays: list[Any] = []
        self._unversioned: list[np.ndarray] = []
        try:
            self._of_threads = self._held_by_library_threads()
            self._search([_Found(data, "the dataset", True, False)])
            self.sample("an array of the dataset", self._data_arrays)
            self._mark_smallest("an array of the dataset", self._unversioned)
            self._search(_Found(each, name, False, False) for name, each in {**roots, **streams}.items())
            self._search([_Found(vars(builtins), "builtins.", False, True)])
            self._search(_Found(each, "a global hook of PyTorch", False, True) for each in _global_hooks())
            attributes = [vars(each) for each in managed if isinstance(each, Tensor)]
            self._search(_Found(each, "an attribute of a parameter", False, True) for each in attributes)
        except Exception as error:  # The user's classes decide which.
            self.obstacle = f"your objects cannot be inspected ({type(error).__name__}: {error})"
        for thread in threading.enumerate():
            started = getattr(thread, "_target", None) or getattr(thread, "function", type(thread))
            is_used = id(thread) in self._seen and id(thread) not in self._unwatched
            if (is_used and id(thread) not in self._of_threads) or self._is_users(getattr(started, "__module__", None)):
                self.obstacle = f"your code uses the thread {thread.name}"
        for unwatched in self._unwatched:  # These belong to kuiper, which may free them, as it does a server's `state`.
            del self._seen[unwatched]

    def mark(self, name: str, read: Callable[[], Any]) -> None:
        """Also watch the result of a function."""
        self._marks.append((name, read, read()))

    def sample(self, name: str, arrays: Iterable[Tensor | np.ndarray]) -> None:
        """Also watch the version counters of tensors, and a few values of the largest tensors and arrays."""
        dense = [each for each in arrays if not isinstance(each, Tensor) or each.layout is torch.strided]
        tensors = [each for each in dense if isinstance(each, Tensor) and not each.is_inference()]
        largest = list(map(_bits, sorted(dense, key=lambda each: -each.nbytes)[:_SAMPLED_ARRAYS]))
        self.mark(name, lambda: list(map(operator.attrgetter("_version"), tensors)))
        self.mark(name, lambda: list(map(_sample, largest)))

    def changed(self) -> str:
        """Return the name of an object that has changed since the snapshot, or ""."""
        return next(self.changes(), "")

    def changes(self) -> Iterator[str]:
        """Iterate over the names of all such objects."""
        loggers = tuple(self._loggers)
        return (IncidentalName(name) if f"{name}.".startswith(loggers) else name for name in self._changed_names())

    def _changed_names(self) -> Iterator[str]:
        for live, copy, key in self._ignored:
            copy[key] = live.get(key)
        if not _equal(self._live, self._copies):  # one comparison, which skips identical items
            for name, live, copy in zip(self._names, self._live, self._copies, strict=True):
                if not (_equal(live, copy) or _same(live, copy)):
                    keys = [*live, *copy] if isinstance(copy, dict) and name.endswith(".") else []
                    differing = [key for key in keys if not _same(live.get(key, self), copy.get(key, self))]
                    for key in differing:
                        declared = None if key in copy else getattr(self._classes.get(id(live)), str(key), None)
                        value = declared if isinstance(declared, cached_property) else live.get(key)
                        yield _name_of(value, f"{name}{key}")
                    if not differing:
                        yield type(name)(name.removesuffix("."))
        for name, read, first in self._marks:
            if not (_equal(now := read(), first) or _same(now, first)):
                yield name

    def _held_by_library_threads(self) -> set[int]:
        """Return the ids of the running threads whose class is a library's, and of the instances that they hold."""
        held, shared = set(), (ModuleType, logging.Filterer)
        waiting: list[Any] = [each for each in threading.enumerate() if _package(each) not in LIBRARIES]
        for each in waiting:
            is_instance = hasattr(each, "__dict__") and not (callable(each) or isinstance(each, shared))
            if is_instance and id(each) not in held and not self._is_users(type(each).__module__):
                held.add(id(each))
                waiting += vars(each).values()
        return held

    def _mark_smallest(self, name: str, arrays: list[np.ndarray]) -> None:
        arrays = sorted(arrays, key=lambda each: each.nbytes)
        count = sum(total <= _WHOLE_BYTES for total in accumulate(each.nbytes + _ARRAY_OVERHEAD for each in arrays))
        self.mark(name, lambda: [each.tobytes() for each in arrays[:count]])

    def _is_users(self, module: str | None, file: str | None = None) -> bool:
        """Return True for a module of the user's. One that was loaded by its path is known only by its `file`."""
        package, file = str(module).partition(".")[0], getattr(sys.modules.get(module or ""), "__file__", file)
        if package in self._allowed and package not in LIBRARIES:
            return True
        return package != "__main__" and isinstance(file, str) and is_own(Path(file))

    def _search(self, roots: Iterable[_Found]) -> None:
        walk(roots, self._visit_once)

    def _visit_once(self, found: _Found) -> Iterator[_Found]:
        key = id(found.value)
        is_known = key in self._seen and not (found.is_watched and key in self._unwatched)
        if self.obstacle or is_known or issubclass(type(found.value), _CONSTANT):
            return
        self._seen[key] = found.value
        (self._unwatched.discard if found.is_watched else self._unwatched.add)(key)
        yield from self._visit(found)
        if len(self._seen) > _MOST_OBJECTS:
            self.obstacle = f"{found.name} holds too many objects to watch"
            self.is_too_large = True

    def _visit(self, found: _Found) -> Iterator[_Found]:
        """Watch one object, and iterate over those that it refers to."""
        value, name, is_data, is_watched = found
        kind, form = type(value), form_of(value)
        if form is Form.DEFINITION:
            self._unwatched.discard(id(value))
            yield from self._visit_definition(found)
        elif form is Form.BOUND:
            is_users = isinstance(value, partial) and self._is_users(getattr(value.func, "__module__", None))
            for part in found._replace(is_watched=is_watched or is_users).parts():
                yield part._replace(name=f"{name}.") if type(part.value) is dict else part
        elif form is Form.CELL:
            if is_watched:
                self.mark(f"{name}, in its closure", lambda: list(parts_of(value)))
            yield from found.parts()
        elif issubclass(kind, BuiltinFunctionType):
            yield found._replace(value=value.__self__)
        elif form is Form.ARRAY:
            yield from self._visit_array(found)
        elif kind in _CONTAINERS:
            yield from self._items(found)
        elif issubclass(kind, logging.Filterer) and not self._is_users(kind.__module__):
            parts = [vars(value).get(key) for key in ("handlers", "filters", "formatter", "buffer", "queue", "stream")]
            name = IncidentalName(name)
            yield from (_Found(each, name, False, True) for each in parts if type(each) is not io.TextIOWrapper)
        elif _package(value) == "kuiper" and not issubclass(kind, nn.Module):
            yield from (_Found(each, name, is_data, False) for each in (table_of(value) or {}).values())
        elif is_watched or _package(value) not in sys.stdlib_module_names:
            self._unwatched.discard(id(value))
            yield from self._visit_instance(found._replace(is_watched=True))

    def _visit_definition(self, found: _Found) -> Iterator[_Found]:
        value, variables = found.value, _globals(found.value)
        if is_users := self._is_users(variables.get("__name__"), variables.get("__file__")):
            variables.setdefault("__warningregistry__", {})  # The module's first warning would add it.
            yield _Found(variables, f"{variables.get('__name__')}.", False, True)
        if isinstance(value, ModuleType):
            return
        if is_users or self._is_users(value.__module__):
            name = f"{value.__module__}.{value.__qualname__}"
            if isinstance(value, type):  # The first copy of an instance would add this cache to its class.
                vars(copyreg)["_slotnames"](value)
            yield from self._items(_Found(table_of(value), f"{name}.", found.is_data, True))
            yield from _Found(value, f"a variable of {name}", found.is_data, True).parts()
        elif isinstance(value, FunctionType):  # A decorator may hold a function of the user's.
            yield found._replace(value=value.__closure__, is_watched=False)

    def _visit_array(self, found: _Found) -> Iterator[_Found]:
        value, name, is_data, is_watched = found
        if isinstance(value, np.ndarray) and value.dtype.hasobject:
            if is_watched and not is_data:
                self.mark(name, value.tolist)
            yield found._replace(value=tuple(value.ravel()))
        elif isinstance(value, np.ndarray) and _maps_file(value):
            yield found._replace(value=value.base)
        elif is_data:
            self._unwatched.discard(id(value))
            self._data_arrays.append(value)
            self._unversioned += [value] if is_watched and isinstance(value, np.ndarray) else []
        elif is_watched:
            self.mark(name, partial(_checksum, value))
            self.addresses[_bits(value).ctypes.data] = name
            if isinstance(value, Tensor) and value.is_leaf:
                is_counted = not (value.is_inference() or id(value) in self._undone)
                self.mark(name, lambda: (value.requires_grad, id(value.grad), is_counted and value._version))
                is_shared = value.is_cpu and storage_of(value) and value.is_shared()  # Every CUDA tensor says it is.
                self.obstacle = f"{name} is in shared memory" if is_shared else ""
                yield found._replace(value=value.grad)
                yield from found.parts()

    def _visit_instance(self, found: _Found) -> Iterator[_Found]:
        value, name = found.value, found.name.removesuffix(".")
        kind = type(value)
        if id(value) in self._of_threads:
            self.threaded.append(value)
        elif form_of(value) is Form.GENERATOR:
            self.mark(name, partial(generator_state, value))
            if issubclass(kind, np.random.Generator):
                yield found._replace(value=getattr(value.bit_generator, "seed_seq", None))
        elif issubclass(kind, np.random.BitGenerator):
            self.mark(name, lambda: value.state)
        elif issubclass(kind, np.random.SeedSequence):
            self.mark(name, lambda: value.n_children_spawned)
        elif kind.__name__ == "BlockValuesRefs" or kind.__module__ == "wandb.sdk.wandb_run":
            return  # Reading a pandas table changes the first. A worker refuses any use of the second.
        elif kind.__module__ == "_multiprocessing":  # A worker may be ended while it holds the lock.
            self.obstacle = f"{name} is a lock between processes"
        elif kind in (staticmethod, classmethod):
            yield found._replace(value=value.__func__)
        elif issubclass(kind, io.IOBase):
            self.mark(_name_of(value, name), partial(_position, value))
        elif issubclass(kind, Iterator):
            self.obstacle = f"{name} is an iterator, whose position each process would advance on its own"
        elif issubclass(kind, mmap.mmap):
            self.obstacle = "" if memoryview(value).readonly else f"{name} is a writable memory map"
        else:
            if (attributes := table_of(value)) is not None:
                self._classes[id(attributes)] = kind
                self._loggers += [f"{name}."] if is_logger(kind) else []
                yield found._replace(value=attributes, name=f"{name}.")
            if issubclass(kind, _CONTAINERS):
                yield from self._items(found)
            elif kind is bytearray or kind.__module__ == "array":
                self.mark(name, partial(zlib.crc32, value))
            elif attributes is None or hasattr(kind, "__slots__") or kind.__module__ == "functools":
                self.mark(_name_of(value, name), partial(gc.get_referents, value))
                found = found._replace(name=_name_of(value, found.name))
                yield from (found._replace(value=each) for each in gc.get_referents(value))
            yield found._replace(value=kind)

    def _items(self, found: _Found) -> Iterator[_Found]:
        """Watch a container, and iterate over its items. A name that ends in a dot is that of attributes."""
        value, name, is_data, is_watched = found
        is_mapping, ignored = isinstance(value, dict | MappingProxyType), self._ignored_keys.get(id(value), ())
        copy: Any = dict(value) if is_mapping else next(kind(value) for kind in _CONTAINERS if isinstance(value, kind))
        if is_watched and not isinstance(value, tuple | frozenset):
            self._names.append(name)
            self._live.append(value)
            self._copies.append(copy)
            self._ignored += [(value, copy, key) for key in ignored]
            if isinstance(value, OrderedDict) and len(value) > 1:
                self.mark(name, partial(list, value))
        if is_mapping and name.endswith("."):
            for key in [key for key in copy if key not in ignored and key not in _OF_PYTHON]:
                inner = name if key in ("_modules", "_parameters", "_buffers") else f"{name}{key}"
                if is_watched and inner != name and isinstance(copy[key], dict) and len(copy[key]) > 1:
                    self.mark(inner, partial(_order, value, key))
                yield _Found(copy[key], inner, is_data, is_watched)
            return
        items = list(copy.values() if is_mapping else copy)
        if is_data and items:
            most = _SAMPLED_ITEMS if isinstance(items[0], _PLAIN_SAMPLES) else _SAMPLED_INSTANCES
            if is_watched and most <= len(items) <= _MOST_RECORDS and type(items[0]) in (dict, list):
                self._names.append(name)
                self._live.append(items)
                self._copies.append([each.copy() if type(each) in (dict, list) else each for each in items])
            items = items[:: len(items) // most + 1]
        elif is_watched and (views := views_in(items)):
            self.mark(name, lambda: list(map(Tensor.data_ptr, views.tensors)))  # Assigning to `data` moves a view.
            items = views.bases
        yield from (_Found(each, name, is_data, is_watched) for each in items)


def _name_of(value: Any, name: str) -> str:
    is_output = issubclass(type(value), io.IOBase) and (value.closed or value.writable())
    return IncidentalName(name) if is_output or issubclass(type(value), _INCIDENTAL) else name


def _package(instance: Any) -> str:
    return type(instance).__module__.partition(".")[0]


def _global_hooks() -> list[Any]:
    """Return the tables of the hooks that PyTorch calls for every module or optimizer."""
    owners = [vars(sys.modules[name]) for name in ("torch.nn.modules.module", "torch.optim.optimizer")]
    return [each for owner in owners for name, each in owner.items() if re.fullmatch("_global_.*_hooks", name)]


def _order(variables: Mapping[str, Any], name: str) -> list[Any]:
    """Return the keys of a variable that is a dict. Equal dicts may differ in their order."""
    return list(variables[name])


def _globals(code: Any) -> dict[str, Any]:
    """Return the global variables of a module, of a function, or of a class whose module is not in `sys.modules`."""
    if isinstance(code, type) and code.__module__ not in sys.modules:
        code = next((each for each in vars(code).values() if isinstance(each, FunctionType)), None)
    return vars(code) if isinstance(code, ModuleType) else code.__globals__ if isinstance(code, FunctionType) else {}


def _maps_file(array: np.ndarray) -> bool:
    """Return True for a memory map, or a view of one, whose values all processes share."""
    return any(isinstance(each, np.memmap) and each.mode in ("r", "r+", "w+") for each in (array, array.base))


def _position(file: io.IOBase) -> int | None:
    with suppress(OSError, ValueError):
        if file.fileno() in (1, 2):  # A worker's standard output is passed on, and has a position of its own.
            file.flush()
            return None
    with suppress(OSError, ValueError):
        return file.tell()
    return None


def _bits(array: Tensor | np.ndarray) -> np.ndarray:
    """Return an array on the same memory; an empty one for a GPU tensor, or a sparse, quantized or vmapped one."""
    if not isinstance(array, Tensor):
        return array
    with suppress(RuntimeError, TypeError):
        if array.is_cpu:
            return array.detach().view(getattr(torch, f"int{8 * min(8, array.element_size())}")).numpy()
    return np.empty(0)


def _sample(array: np.ndarray) -> bytes:
    return array.flat[:: array.size // _SAMPLED_VALUES | 1].tobytes()


def _checksum(value: Tensor | np.ndarray) -> tuple[Any, ...]:
    """Return the CRC of a small array. Of a large one, return a sample, and sums of its bits by column."""
    if isinstance(value, Tensor) and value.layout is not torch.strided:
        entries = value.detach().to_sparse_coo()
        return _checksum(entries._indices()), _checksum(entries._values())
    if isinstance(value, Tensor) and not (value.is_cpu or value.is_meta):
        value = value.detach().cpu()
    if (array := _bits(value)).nbytes <= _SMALL_BYTES:
        return array.shape, zlib.crc32(array.tobytes())
    raw = array.ravel("K").view(np.uint8)
    whole = len(raw) - len(raw) % (8 * _COLUMNS)
    sums = raw[:whole].view(np.uint64).reshape(-1, _COLUMNS).sum(0)
    return array.shape, _sample(array), sums.tobytes(), raw[whole:].tobytes()


def _equal(first: Any, second: Any) -> bool:
    with suppress(Exception):  # Tensors and arrays have no single truth value.
        return bool(first == second)
    return False


def _same(now: Any, before: Any) -> bool:
    """Return True if an object is the earlier one, or a container or tensor with the same values."""
    if now is before:
        return True
    if isinstance(now, Tensor) and isinstance(before, Tensor):
        return not now.requires_grad and now.layout is before.layout is torch.strided and same_values(now, before)
    if isinstance(now, np.ndarray) and isinstance(before, np.ndarray):
        return now.dtype == before.dtype and np.array_equal(now, before)
    if isinstance(now, Mapping) and isinstance(before, Mapping):
        return now.keys() == before.keys() and all(_same(now[key], before[key]) for key in before)
    if isinstance(now, list | tuple | deque) and isinstance(before, list | tuple | deque):
        return len(now) == len(before) and (all(map(operator.is_, now, before)) or all(map(_same, now, before)))
    return type(now) is type(before) and _equal(now, before)
