"""Converts changes to their stored form. Each kind of row is read in `reading`."""

import gc
import json
import logging
import random
import sys
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Sequence
from enum import Enum
from functools import cached_property, partial
from itertools import chain
from types import BuiltinFunctionType, CellType, FunctionType, MethodType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from kuiper._base.tensors import storage_of
from kuiper.boundary import kinds
from kuiper.boundary.codec import memory, names
from kuiper.boundary.codec.surroundings import Surroundings
from kuiper.boundary.fingerprints import fingerprint
from kuiper.boundary.objects import Change, Objects
from kuiper.boundary.state import DTYPES

Stored = dict[str, Any]
_Row = tuple[Any, ...]
_LITERALS = frozenset({type(None), bool, float, str})
_PLAIN = frozenset({*kinds.CONTAINERS, Counter, Tensor, np.ndarray})
_MUTABLE_ROWS = ("instance", "tensor", "array", "generator", "cell", "empty")
_SMALLEST_ID, _DEEPEST = 1 << 24, 100


class _Unstorable(Exception):
    pass


def store(changes: Sequence[Change], objects: Objects, surroundings: Surroundings | None = None) -> Stored:
    """Return the stored form of some changes to a snapshot. Its tensors may be views of the originals.

    Besides what `load` needs, it has these entries:
        lacking: the names of the changes for which a running job has to keep the objects themselves.
        lost: those among them that `load` replaces by a `Lost`, each with the class that cannot be stored.
        may_hold_optimizer: True if the changes hold a new optimizer, or an object with unknown contents.
    """
    return _Writer(objects, surroundings or Surroundings()).write(changes)


def stored_floats(stored: Stored) -> list[str]:
    """Return the names of the stored changes that assign a float to a name, such as a decayed learning rate."""
    changes = (Change(tuple(path), key, value) for path, key, value in json.loads(stored["outline"])[0])
    return [each.name for each in changes if isinstance(each.key, str) and isinstance(each.value, float)]


def _is_view_of_leaf(value: Any) -> bool:
    """Return True for a view such as `parameter[0]`, which passes gradients on in any later call."""
    if type(value) is not Tensor or (base := value._base) is None or not (base.is_leaf and base.requires_grad):
        return False
    is_alike = base.dtype == value.dtype and storage_of(base) == storage_of(value)
    return is_alike and base.is_contiguous() and not value.is_leaf


class _Writer:
    def __init__(self, objects: Objects, surroundings: Surroundings) -> None:
        self._objects, self._surroundings = objects, surroundings
        self._rows: list[_Row] = []
        self._seen: dict[int, tuple[int, Any, int]] = {}  # by id: the row, the object, and the change that holds it
        self._tensors: list[Tensor] = []
        self._parents: list[Any] = []
        self._possible_ids: set[int] = set()
        self._classes: set[type] = set()
        self._change, self._lacking, self._lost = 0, set[int](), dict[int, str]()

    def write(self, changes: Sequence[Change]) -> Stored:
        entries, ids = [], set[int]()
        replaced = {(*path, key) for path, key, _ in changes if isinstance(key, str)}
        for index, (path, key, value) in enumerate(changes):
            self._change = index
            self._possible_ids = set() if path in replaced else ids  # A GradScaler leaves ids in a dict that it drops.
            entries.append((path, self._refer(key), self._refer(value)))
        if self._classes - _PLAIN:
            self._keep_identities(ids)
        blocks, places = memory.pack(self._tensors)
        return {
            "outline": json.dumps(
                [entries, self._rows, places, list(self._lost)], separators=(",", ":"), check_circular=False
            ),
            "blocks": blocks,
            "next_hook": RemovableHandle.next_id if self._rows else 0,
            "lacking": [changes[index].name for index in sorted({*self._lacking, *self._lost})],
            "lost": {changes[index].name: kind for index, kind in self._lost.items()},
            "may_hold_optimizer": bool(self._lost) or any(issubclass(each, Optimizer) for each in self._classes),
        }

    def _keep_identities(self, ids: set[int]) -> None:
        """Find the objects that a copy cannot replace, since a global variable or their `id` refers to them."""
        shared = self._surroundings.shared()
        for key, (row, value, change) in self._seen.items():
            if (key in shared or key in ids) and self._rows[row][0] in _MUTABLE_ROWS:
                self._lacking.add(change)
                is_data = type(value) in _PLAIN or isinstance(value, nn.Module | Tensor)
                if key in ids or not is_data or (isinstance(value, Tensor) and value.requires_grad):
                    self._lost.setdefault(change, type(value).__name__)

    def _refer(self, value: Any) -> Any:
        kind = type(value)
        if kind in _LITERALS or (kind is int and value < _SMALLEST_ID):
            return value
        if kind is int and not self._objects.paths.get(value):
            self._possible_ids.add(value)
            return value
        if seen := self._seen.get(id(value)):
            return (seen[0],)
        index = len(self._rows)
        self._seen[id(value)] = index, value, self._change
        self._rows.append(("lost",))
        self._parents.append(value)
        try:
            self._rows[index] = self._row(value)
        except _Unstorable:
            self._rows[index] = self._substitute(value)
        self._parents.pop()
        return (index,)  # Unlike lists, tuples of numbers cost the garbage collector nothing.

    def _refer_all(self, values: Iterable[Any]) -> list[Any]:
        return list(map(self._refer, values))

    def _refer_by_name(self, values: dict[str, Any]) -> dict[str, Any]:
        return {name: self._refer(each) for name, each in values.items()}

    def _substitute(self, value: Any) -> _Row:
        """Store a library's object in a copy of a module as a copy of the original. Anything else is lost."""
        self._lacking.add(self._change)
        if any(isinstance(each, nn.Module) for each in self._parents) and not isinstance(value, FunctionType | type):
            alike = {path: each for path, each in self._objects.opaque.items() if type(each) is type(value)}
            for path, each in alike.items():
                if (known := fingerprint(each, set())) and known == fingerprint(value, set()):
                    return "copy", path
        self._lost.setdefault(self._change, type(value).__name__)
        return ("lost",)

    def _row(self, value: Any) -> _Row:
        kind = type(value)
        if len(self._parents) > _DEEPEST:
            raise _Unstorable
        if kind not in _PLAIN and (row := self._immutable(value)):
            return row
        if path := self._objects.paths.get(id(value)):
            return "constructed", path
        if name := self._surroundings.name(value):
            return "surrounding", name
        if path is not None:  # The snapshot has skipped it.
            raise _Unstorable
        if kind in (dict, OrderedDict, set, list) and not (value or getattr(value, "__dict__", None)):
            return "empty", kind.__name__  # Each layer has a dozen empty tables of hooks.
        if issubclass(kind, tuple):
            return self._tuple(value)
        self._classes.add(kind)
        if issubclass(kind, Tensor | np.ndarray):
            return self._array(value)
        if kind in kinds.GENERATORS:
            return self._generator(value)
        if kind is FunctionType:
            return self._function(value)
        if kind is CellType:
            return "cell", self._refer_all(gc.get_referents(value))
        if kind is MethodType:
            return "method", self._refer(value.__func__), self._refer(value.__self__)
        if kind is partial:
            return "partial", *self._refer_all((value.func, value.args, value.keywords, vars(value)))
        if kind is weakref.ref:
            return "weak", self._refer(value())
        return self._instance(value)

    def _immutable(self, value: Any) -> _Row | None:
        kind = type(value)
        if kind in (tuple, frozenset, torch.Size):
            return "sequence", kind.__name__, self._refer_all(value)
        if kind in (range, slice):
            return "interval", kind.__name__, self._refer_all((value.start, value.stop, value.step))
        if kind is int:
            return "id", self._objects.paths[value]
        if kind in names.FROM_TEXT:
            return "text", names.FROM_TEXT[kind], str(value)
        if kind is bytes:
            return "bytes", value.hex()
        if kind is torch.dtype and value in DTYPES.values():
            return "dtype", str(value).removeprefix("torch.")
        if issubclass(kind, np.generic) and value.dtype.kind in "biufU":
            return "scalar", value.dtype.str, value.item()
        if issubclass(kind, Enum) and value.name in kind.__members__:
            return "member", self._refer(kind), value.name
        if kind in (logging.Logger, logging.RootLogger) and logging.getLogger(value.name) is value:
            return "logger", value.name
        if issubclass(kind, type | FunctionType | BuiltinFunctionType):
            name = value.__name__ if kind is BuiltinFunctionType else value.__qualname__
            if names.find(value.__module__, name, self._objects.modules) is value:
                return "named", value.__module__, name
        return None

    def _tuple(self, value: Any) -> _Row:
        kind = type(value)
        if not hasattr(kind, "__match_args__") or getattr(value, "__dict__", None):
            raise _Unstorable
        own = self._refer(kind) if self._immutable(kind) else None
        return "named_tuple", own, [kind.__name__, *kind.__match_args__], self._refer_all(value)

    def _instance(self, value: Any) -> _Row:
        kind: Any = type(value)
        if not names.is_admitted(kind, self._objects.modules) or (base := kinds.builtin_base(kind)) is None:
            raise _Unstorable
        items: Iterable[Any] = ()
        if base in kinds.CONTAINERS:
            items = chain.from_iterable(base.items(value)) if issubclass(base, dict) else base.__iter__(value)
        option = value.default_factory if base is defaultdict else value.maxlen if base is deque else None
        attributes = vars(value) if kind.__dictoffset__ else {}
        if attributes is value or id(attributes) in self._seen:  # as after `self.__dict__ = self`
            own = self._refer(attributes)
        else:
            own = self._refer_by_name(attributes)
        slots = self._refer_by_name(kinds.read_fields(value, kinds.slots_of(kind)))
        return "instance", self._refer(kind), own, slots, self._refer(option), self._refer_all(items)

    @cached_property
    def _addresses(self) -> memory.Addresses:
        return memory.Addresses(self._objects.arrays)

    def _array(self, value: Any) -> _Row:
        try:
            tensor = memory.as_tensor(value)
            within = self._addresses.find(tensor)
        except RuntimeError, TypeError, ValueError:  # It is sparse or lazy, or does not hold numbers.
            raise _Unstorable from None
        dtype = str(tensor.dtype).removeprefix("torch.")
        if dtype not in DTYPES or tensor.is_meta or tensor.is_nested:
            raise _Unstorable
        if not within and _is_view_of_leaf(value):
            offset = value.storage_offset() - value._base.storage_offset()
            return "part", self._refer(value._base), value.shape, value.stride(), offset
        if type(value) not in (Tensor, nn.Parameter, np.ndarray) or (within and getattr(value, "grad_fn", None)):
            self._lacking.add(self._change)  # Only its values are stored.
        view = (*within, tensor.stride()) if within else len(self._tensors), dtype, tensor.shape
        if not within:
            self._tensors.append(tensor)
        if isinstance(value, np.ndarray):
            return "array", view
        fields = {name: getattr(value, name) for name in ("grad", *kinds.TENSOR_HOOKS)} if value.is_leaf else {}
        fields = {name: each for name, each in fields.items() if each is not None} | vars(value)
        is_parameter = isinstance(value, nn.Parameter)
        return "tensor", view, is_parameter, value.requires_grad and value.is_leaf, self._refer_by_name(fields)

    def _generator(self, value: Any) -> _Row:
        if any(value is each for each in (torch.default_generator, np.random.mtrand._rand, vars(random)["_inst"])):
            raise _Unstorable
        detail = str(value.device) if isinstance(value, torch.Generator) else None
        if isinstance(value, np.random.Generator):
            detail = getattr(getattr(value.bit_generator, "seed_seq", None), "state", None)  # for `spawn`
            if type(value.bit_generator) not in names.BIT_GENERATORS.values():
                raise _Unstorable
        elif isinstance(value, np.random.RandomState) and value.get_state(legacy=False)["bit_generator"] != "MT19937":
            raise _Unstorable
        return (
            "generator",
            kinds.GENERATORS.index(type(value)),
            *self._refer_all((detail, kinds.generator_state(value))),
        )

    def _function(self, value: FunctionType) -> _Row:
        cells = value.__closure__ or ()
        if hasattr(value, "_wrapped_by_lr_sched"):
            for each in gc.get_referents(*cells):
                if type(each) is weakref.ref:
                    return "scheduled_step", self._refer(each())
        module = sys.modules.get(value.__globals__.get("__name__", ""))
        if module is None or not names.has_admitted_code(module.__name__, self._objects.modules):
            raise _Unstorable
        own = value.__code__  # `torch.no_grad` renames the code of its wrappers.
        for name, code in names.codes_of(module).items():
            if code.co_firstlineno == own.co_firstlineno and code.replace(co_name=own.co_name) == own:
                parts = self._refer_all((value.__defaults__, value.__kwdefaults__, vars(value)))
                return "function", module.__name__, name, self._refer_all(cells), parts
        raise _Unstorable
