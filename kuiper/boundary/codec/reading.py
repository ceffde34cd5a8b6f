"""Rebuilds the changes that `writing` has stored."""

import copy
import json
import logging
import sys
import weakref
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from types import CellType, FunctionType, MethodType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils.hooks import RemovableHandle

from kuiper.boundary import kinds
from kuiper.boundary.codec import memory, names
from kuiper.boundary.codec.lost import Lost, LostValueUsed
from kuiper.boundary.codec.surroundings import Surroundings
from kuiper.boundary.objects import Change, Objects
from kuiper.boundary.state import DTYPES, named_tuple

_CLASSES: dict[str, Any] = {
    **{kind.__name__: kind for kind in (dict, OrderedDict, set, list, tuple, frozenset, torch.Size, range, slice)},
    **{name: kind for kind, name in names.FROM_TEXT.items()},
}


def load(stored: Mapping[str, Any], objects: Objects, surroundings: Surroundings | None = None) -> list[Change]:
    """Return the changes, with a `Lost` for each value that cannot be rebuilt. Tensors use the stored memory."""
    entries, rows, places, lost = json.loads(stored["outline"])
    RemovableHandle.next_id = max(RemovableHandle.next_id, stored["next_hook"])  # A new hook must not replace one.
    reader = _Reader(rows, places, stored["blocks"], objects, surroundings or Surroundings())
    return [reader.change(_tuples(path), key, value, index in lost) for index, (path, key, value) in enumerate(entries)]


def _tuples(value: Any) -> Any:
    return tuple(map(_tuples, value)) if isinstance(value, list) else value


class _Reader:
    """Has a method `_read_...` for most kinds of row. Those of mutable objects call `_begin` before they read parts."""

    def __init__(
        self, rows: list[Any], places: list[Any], blocks: list[Tensor], objects: Objects, surroundings: Surroundings
    ) -> None:
        self._rows, self._places, self._blocks = rows, places, blocks
        self._objects, self._surroundings = objects, surroundings
        self._made: dict[int, Any] = {}
        self._open: list[int] = []

    def change(self, path: tuple[Any, ...], key: Any, value: Any, is_lost: bool) -> Change:
        self._current = Change(path, key, None)
        key, complete = self._get(key), len(self._made)
        try:
            return Change(path, key, self._read_lost() if is_lost else self._get(value))
        except LostValueUsed:
            self._made = dict(list(self._made.items())[:complete])
            return Change(path, key, Lost(self._current.name))

    def _get(self, reference: Any) -> Any:
        if type(reference) is not list:
            return reference
        if (index := reference[0]) not in self._made:
            kind, *parts = self._rows[index]
            if kind == "empty":  # Most rows of a module are.
                return self._made.setdefault(index, _CLASSES[parts[0]]())
            self._open.append(index)
            self._made.setdefault(index, getattr(self, f"_read_{kind}")(*parts))  # A cycle may have made it meanwhile.
            self._open.pop()
        return self._made[index]

    def _get_all(self, references: Iterable[Any]) -> list[Any]:
        return list(map(self._get, references))

    def _begin(self, blank: Any) -> Any:
        return self._made.setdefault(self._open[-1], blank)

    def _required(self, found: Any) -> Any:
        return self._read_lost() if found is None else found

    def _read_lost(self) -> Any:
        Lost(self._current.name).fail()

    def _read_constructed(self, path: list[Any]) -> Any:
        return self._required(self._objects.find(_tuples(path)))

    def _read_copy(self, path: list[Any]) -> Any:
        return copy.deepcopy(self._read_constructed(path))

    def _read_id(self, path: list[Any]) -> int:
        return id(self._read_constructed(path))

    def _read_surrounding(self, name: list[Any]) -> Any:
        return self._required(self._surroundings.find(_tuples(name)))

    def _read_named(self, module: str, name: str) -> Any:
        return self._required(names.find(module, name, self._objects.modules))

    def _read_sequence(self, kind: str, items: list[Any]) -> Any:
        return _CLASSES[kind](self._get_all(items))

    def _read_interval(self, kind: str, bounds: list[Any]) -> Any:
        return _CLASSES[kind](*self._get_all(bounds))

    def _read_text(self, kind: str, text: str) -> Any:
        return _CLASSES[kind](text)

    def _read_bytes(self, digits: str) -> bytes:
        return bytes.fromhex(digits)

    def _read_dtype(self, name: str) -> torch.dtype:
        return DTYPES[name]

    def _read_scalar(self, dtype: str, value: Any) -> Any:
        return np.dtype(dtype).type(value)

    def _read_member(self, kind: Any, name: str) -> Any:
        return self._required(self._get(kind).__members__.get(name))

    def _read_logger(self, name: str) -> logging.Logger:
        return logging.getLogger(name)

    def _read_named_tuple(self, kind: Any, fields: list[str], items: list[Any]) -> Any:
        return tuple.__new__(self._get(kind) or named_tuple(*fields), self._get_all(items))

    def _read_method(self, function: Any, owner: Any) -> MethodType:
        return MethodType(self._get(function), self._get(owner))

    def _read_partial(self, function: Any, args: Any, keywords: Any, attributes: Any) -> Any:
        made = self._begin(partial(int))
        made.__setstate__(tuple(self._get_all((function, args, keywords, attributes))))
        return made

    def _read_weak(self, target: Any) -> Any:
        return weakref.ref(set() if target is None else self._get(target))

    def _read_cell(self, contents: list[Any]) -> Any:
        cell = self._begin(CellType())
        for each in contents:
            cell.cell_contents = self._get(each)
        return cell

    def _read_function(self, module_name: str, name: str, cells: list[Any], parts: list[Any]) -> Any:
        is_admitted = names.has_admitted_code(module_name, self._objects.modules)
        module = self._required(sys.modules.get(module_name) if is_admitted else None)
        code = self._required(names.codes_of(module).get(name))
        function = self._begin(FunctionType(code, vars(module), closure=tuple(self._get_all(cells))))
        function.__defaults__, function.__kwdefaults__, function.__dict__ = self._get_all(parts)
        return function

    def _read_scheduled_step(self, optimizer: Any) -> Callable[..., Any]:
        return scheduled_step(self._get(optimizer))

    def _read_instance(self, kind: Any, attributes: Any, slots: dict[str, Any], option: Any, items: list[Any]) -> Any:
        kind = self._get(kind)
        base = self._required(kinds.builtin_base(kind) if names.is_admitted(kind, self._objects.modules) else None)
        made = self._begin(base.__new__(kind))
        if isinstance(attributes, list):
            object.__setattr__(made, "__dict__", self._get(attributes))
        else:
            own = vars(made) if attributes else {}
            for name, each in attributes.items():
                own[name] = self._get(each)
        for name, each in slots.items():
            object.__setattr__(made, name, self._get(each))
        items = self._get_all(items)
        if base is defaultdict:
            made.default_factory = self._get(option)
        if issubclass(base, dict):
            for key, each in zip(items[::2], items[1::2], strict=True):
                base.__setitem__(made, key, each)
        elif base is deque:
            deque.__init__(made, items, option)
        elif items:
            base.__init__(made, items)
        if issubclass(kind, torch.optim.Optimizer) and "_zero_grad_profile_name" in attributes:
            torch.optim.Optimizer._patch_step_function(made)  # The first instance of a class enables its step hooks.
        return made

    def _view(self, place: Any, dtype: str, shape: list[int]) -> Tensor:
        block, offset, stride = self._places[place] if isinstance(place, int) else place
        values = self._blocks[block] if isinstance(block, int) else memory.as_tensor(self._read_constructed(block))
        return memory.view_of(values, offset, DTYPES[dtype], shape, stride)

    def _read_array(self, view: list[Any]) -> np.ndarray:
        return self._view(*view).cpu().numpy()

    def _read_tensor(self, view: list[Any], is_parameter: bool, requires_grad: bool, fields: dict[str, Any]) -> Any:
        values = self._view(*view)
        made = self._begin(
            nn.Parameter(values, requires_grad) if is_parameter else values.requires_grad_(requires_grad)
        )
        for name, each in fields.items():
            setattr(made, name, self._get(each))
        return made

    @torch.enable_grad()
    def _read_part(self, base: Any, shape: list[int], stride: list[int], offset: int) -> Any:
        base = self._get(base)
        return base.as_strided(shape, stride, base.storage_offset() + offset)

    def _read_generator(self, index: int, detail: Any, state: Any) -> Any:
        kind: Any = kinds.GENERATORS[index]
        detail, state = self._get(detail), self._get(state)
        if kind is np.random.Generator:
            detail = names.BIT_GENERATORS[state["bit_generator"]](detail and np.random.SeedSequence(**detail))
        generator = kind(detail or 0)
        kinds.set_generator_state(generator, state)
        return generator


def scheduled_step(optimizer: torch.optim.Optimizer) -> Callable[..., Any]:
    """Return a replacement for the wrapper that a scheduler puts around `step`. The scheduler warns without one."""
    reference: Any = weakref.ref(optimizer)

    def step(*args: Any, **kwargs: Any) -> Any:
        reference()._opt_called = True
        return type(reference()).step(reference(), *args, **kwargs)

    vars(step)["_wrapped_by_lr_sched"] = True
    return step
