"""Snapshots of single mutable objects. Each can list the changes since it was taken, undo them and redo them."""

import gc
import math
import operator
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import islice
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper._base.tensors import same_bits, same_values
from kuiper.boundary.fingerprints import fingerprint
from kuiper.boundary.kinds import TENSOR_HOOKS, generator_state, read_fields, set_generator_state, slots_of

ABSENT = "(absent)"
"""The value of an entry that does not exist."""
Ignores = Callable[[Any, Any, Any], bool]
"""(key, old value, new value) -> True if a change of an entry is left alone."""
SMALL_BYTES = 1 << 16
"""Tensors up to this size are compared in all values after each call."""
_SAMPLED = 64
"""Of a larger one, so many values are."""
_SAMPLED_IN_DATASET, _SAMPLED_ITEMS = 1024, 4
"""Of a dataset's large array, so many first values are compared, and as many others. Of a list, so many items are."""
_ORDER = ("(order)",)
"""The key of a change to the order of a dict."""


class Place:
    """Base class of the snapshots."""

    def __init__(self, live: Any) -> None:
        self.live = live
        self.saved = self.read()

    def read(self) -> Any:
        raise NotImplementedError

    def changes(self, thorough: bool) -> dict[Any, Any]:
        """Return the new values by key. The key None stands for the whole object."""
        return {} if fingerprint(now := self.read(), set()) == fingerprint(self.saved, set()) else {None: now}

    def seems_unchanged(self) -> bool:
        """Return True if a cheap check finds no change since `restore`."""
        return False

    def write(self, key: Any, value: Any) -> None:
        """Redo one change."""

    def restore(self) -> None:
        self.write(None, self.saved)


class Unrestorable(Place):
    """An iterator or a very large tensor, whose changes can only be detected."""

    def read(self) -> Any:
        if isinstance(self.live, np.ndarray):
            return self.live.flat[:: self.live.size // _SAMPLED**2 | 1].tobytes()
        if not isinstance(self.live, Iterator):
            return getattr(self.live, "_version", 0)
        parts = [len(each) if type(each) is list else id(each) for each in gc.get_referents(self.live)]
        return repr(self.live), operator.length_hint(self.live), getattr(self.live, "_num_yielded", 0), parts


class SharedSamples(Unrestorable):
    """A large array or container of a dataset. Nodes share it, so they may fill it as a cache, but not overwrite it.

    A change is a new length of a list, or a second change to one of a few sampled values.
    """

    def __init__(self, live: Any) -> None:
        self._initial = [] if isinstance(live, Tensor | np.ndarray) else list(islice(_values(live), _SAMPLED_ITEMS))
        super().__init__(live)
        self._last, self._length, self._version = self.saved, len(live), getattr(live, "_version", 0)
        self._first_marks = self._marks()

    def _marks(self) -> Any:
        if isinstance(live := self.live, Tensor | np.ndarray):
            return getattr(live, "_version", 0)
        return len(live), list(map(id, islice(_values(live), 0, None, len(live) // _SAMPLED_IN_DATASET | 1)))

    def is_filled(self) -> bool:
        """Return True if a sample shows that calls have written to it."""
        return bool((self._last != self.saved).any() or self._marks() != self._first_marks)

    def read(self) -> np.ndarray:
        live = self.live
        if not isinstance(live, Tensor | np.ndarray):
            pairs = zip(_values(live), self._initial, strict=False)
            digests = [0 if now is old else hash(repr(fingerprint(now, set()))) for now, old in pairs]
            return np.resize(digests, _SAMPLED_ITEMS)
        size = math.prod(live.shape)
        positions = np.r_[: min(size, _SAMPLED_IN_DATASET), : size : size // _SAMPLED_IN_DATASET | 1]
        if isinstance(live, np.ndarray):
            return np.nan_to_num(live.flat[positions])
        return live.detach().take(torch.as_tensor(positions, device=live.device)).cpu().double().nan_to_num().numpy()

    def changes(self, thorough: bool) -> dict[Any, Any]:
        live = self.live
        if isinstance(live, Tensor) and live._version == self._version and not thorough:
            return {}
        last, self._last, self._version = self._last, self.read(), getattr(live, "_version", 0)
        is_resized = isinstance(live, list | deque) and len(live) != self._length
        return {None: None} if is_resized or ((last != self.saved) & (last != self._last)).any() else {}

    def seems_unchanged(self) -> bool:
        return True


def _values(container: Any) -> Any:
    return container.values() if isinstance(container, dict) else container


class GeneratorState(Place):
    """The state of a random number generator."""

    def read(self) -> Any:
        return generator_state(self.live)

    def write(self, key: Any, value: Any) -> None:
        set_generator_state(self.live, value)


class Items(Place):
    """The items of a list, set or deque."""

    def read(self) -> Any:
        return list(self.live)

    def changes(self, thorough: bool) -> dict[Any, Any]:
        now = self.read()
        is_same = len(now) == len(self.saved) and all(map(operator.is_, now, self.saved))
        return {} if is_same or (isinstance(self.live, set) and self.live == set(self.saved)) else {None: now}

    def write(self, key: Any, value: Any) -> None:
        self.live.clear()
        (self.live.update if isinstance(self.live, set) else self.live.extend)(value)


class Cell(Items):
    """A variable of a closure."""

    def read(self) -> Any:
        return gc.get_referents(self.live)

    def write(self, key: Any, value: Any) -> None:
        for each in value:
            self.live.cell_contents = each


class Entries(Place):
    """The entries of a dict, which may hold the attributes of an object, or those of the class `owner`."""

    def __init__(self, live: Any, ignores: Ignores | None = None, owner: type | None = None) -> None:
        self.live, self.saved = live, dict(live) if live else {}
        self._ignores, self._owner = ignores, owner

    def changes(self, thorough: bool) -> dict[Any, Any]:
        live, saved, ignores = self.live, self.saved, self._ignores
        if not (live or saved):  # as most tables of hooks are
            return {}
        found = {key: each for key, each in live.items() if saved.get(key, ABSENT) is not each}
        found |= {key: ABSENT for key in saved if key not in live}
        return {key: new for key, new in found.items() if not (ignores and ignores(key, saved.get(key, ABSENT), new))}

    def write(self, key: Any, value: Any) -> None:
        is_absent = isinstance(value, str) and value == ABSENT
        if self._owner is not None:
            delattr(self._owner, key) if is_absent else setattr(self._owner, key, value)
        elif is_absent:
            self.live.pop(key, None)
        else:
            self.live[key] = value

    def restore(self) -> None:
        for key in self.changes(True):
            self.write(key, self.saved.get(key, ABSENT))
        if self._ignores is None and not all(map(operator.is_, self.live, self.saved)):
            for key in self.saved:  # An entry that was removed has come back at the end.
                self.live[key] = self.live.pop(key)


class OrderedEntries(Entries):
    """The entries of a dict and their order, as a cache that moves its entries needs."""

    def changes(self, thorough: bool) -> dict[Any, Any]:
        found = super().changes(thorough)
        remaining = (key for key in self.saved if key in self.live)
        return found if all(map(operator.is_, self.live, remaining)) else found | {_ORDER: list(self.live)}

    def write(self, key: Any, value: Any) -> None:
        if type(key) is not tuple or key != _ORDER:
            super().write(key, value)
        elif value is not ABSENT:
            for each in value:
                self.live[each] = self.live.pop(each)


class Slots(Place):
    """The attributes in the `__slots__` of an instance."""

    def read(self) -> Any:
        names = slots_of(self.live.__class__)
        return dict.fromkeys(names, ABSENT) | read_fields(self.live, names)

    def changes(self, thorough: bool) -> dict[Any, Any]:
        return {name: each for name, each in self.read().items() if each is not self.saved[name]}

    def write(self, key: Any, value: Any) -> None:
        object.__setattr__(self.live, key, value)
        if isinstance(value, str) and value == ABSENT:
            object.__delattr__(self.live, key)

    def restore(self) -> None:
        for name in self.changes(True):
            self.write(name, self.saved[name])


class TensorHooks(Slots):
    """The tables of a tensor's hooks, which are None until the first hook is registered."""

    def read(self) -> Any:
        return {name: getattr(self.live, name) for name in TENSOR_HOOKS}

    def write(self, key: Any, value: Any) -> None:
        setattr(self.live, key, OrderedDict())  # After None alone, autograd would go on calling the previous table.
        setattr(self.live, key, OrderedDict(value) if not isinstance(value, dict | None) else value)


class StateDict(Place):
    """An object that saves and loads itself. Its changes can be redone, but not undone."""

    def read(self) -> Any:
        return fingerprint(self.live.state_dict(), set())

    def changes(self, thorough: bool) -> dict[Any, Any]:
        return {} if self.read() == self.saved else {None: self.live.state_dict()}

    def write(self, key: Any, value: Any) -> None:
        self.live.load_state_dict(value)


class Checksum(Place):
    """An array, or a tensor with its gradient, of which no copy is kept. Its changes can be redone, but not undone."""

    def read(self) -> Any:
        live = self.live
        if not isinstance(live, Tensor):
            return fingerprint(live, set())
        return live.device, fingerprint([live, live.requires_grad, live.grad if live.is_leaf else None], set())

    def changes(self, thorough: bool) -> dict[Any, Any]:
        live = self.live
        if self.read() == self.saved:
            return {}
        if not isinstance(live, Tensor):
            return {None: live.copy()}
        gradient = live.grad if live.is_leaf and live.grad is not None and not live.grad.is_sparse else None
        has_moved = live.device != self.saved[0]
        return {None: (live.detach().clone(), gradient, live.is_leaf and live.requires_grad, has_moved)}

    def write(self, key: Any, value: Any) -> None:
        live = self.live
        if not isinstance(live, Tensor):
            np.copyto(live, value)
            return
        values, gradient, requires_grad, has_moved = value
        if has_moved or (values.shape, values.dtype) != (live.shape, live.dtype):
            live.data = values
        else:
            live.detach().copy_(values)
        live.requires_grad_(requires_grad).grad = None if gradient is None else gradient.to(live.device)


class ArrayValues(Place):
    """The values of a NumPy array. It has no version counter, so all of them are compared after each call."""

    def read(self) -> Any:
        return self.live.copy()

    @cached_property
    def saved_fingerprint(self) -> Any:
        return fingerprint(self.saved, set())

    def changes(self, thorough: bool) -> dict[Any, Any]:
        live, saved = self.live, self.saved
        if live.nbytes > SMALL_BYTES and live.dtype.kind in "biuf" and live.itemsize <= 8:
            count = 1 + (live.nbytes >> 20)  # The result for a small piece stays in the processor's cache.
            pieces = (np.array_split(each.view(f"u{each.itemsize}"), count) for each in (live, saved))
            is_same = all(map(np.array_equal, *pieces))
        else:
            is_same = live.tobytes() == saved.tobytes()
        return {} if is_same else {None: self.read()}

    def seems_unchanged(self) -> bool:
        now, before = (each.flat[:: each.size // _SAMPLED | 1].tobytes() for each in (self.live, self.saved))
        return bool(self.live.nbytes > SMALL_BYTES and now == before)

    def write(self, key: Any, value: Any) -> None:
        np.copyto(self.live, value)


class TensorValues(Place):
    """The values and `requires_grad` of a tensor, and its gradient if one of these has changed.

    A write through `.data` leaves the version counter as it is. The first such write is found in a sample of a large
    tensor's values on the CPU. On a GPU, all values are always compared; see `compared_on_gpu`.
    """

    def __init__(self, live: Tensor) -> None:
        super().__init__(live)
        self._memory, self._mark = live.data, self._marked()
        self._is_compared = not live.is_cpu or live.nbytes <= SMALL_BYTES
        self._sample: tuple[Tensor, Tensor] | None = None
        if not self._is_compared and self.saved[0].stride() == live.stride():  # It has no gaps.
            sample = self._memory.as_strided((live.numel(),), (1,))[:: live.numel() // _SAMPLED | 1]
            self._sample = sample, sample.clone()

    def _marked(self) -> tuple[Any, ...]:
        return self.live._version, self.live.data_ptr(), self.live.requires_grad

    def read(self) -> Any:
        return self.live.detach().clone(), self.live.grad, self.live.requires_grad

    def changes(self, thorough: bool) -> dict[Any, Any]:
        live, (values, _, requires_grad) = self.live, self.saved
        if live.device != values.device:  # A move to the job's device holds for all nodes.
            self._memory = values = values.to(live.device)
            self.saved, self._is_compared, self._sample = (values.clone(), None, requires_grad), True, None
        is_due = thorough or self._is_compared or self._marked() != self._mark
        if not is_due and (self._sample is None or torch.equal(*self._sample)):
            return {}
        if self._sample and live.data_ptr() == self._memory.data_ptr() and not same_values(*self._sample):
            return {None: self.read()}
        if live.requires_grad == requires_grad and same_values(live.detach(), values):
            return {}
        return self.as_changed()

    def as_changed(self) -> dict[Any, Any]:
        """Return the result of `changes` for a tensor that is known to differ."""
        has_moved = self.live.data_ptr() != self._memory.data_ptr()  # The user's code may still hold the old memory.
        return {None: (*self.read(), has_moved)}

    def write(self, key: Any, value: Any) -> None:
        (values, gradient, requires_grad, *has_moved), memory = value, self._memory
        fits = (values.shape, values.dtype) == (memory.shape, memory.dtype)
        if self.live.grad_fn is not None:
            self.live.detach_()
        self.live.data = memory.copy_(values) if fits and not any(has_moved) else values
        self.live.requires_grad_(requires_grad).grad = None if gradient is None else gradient.to(self.live.device)
        self._is_compared = True

    def restore(self) -> None:
        super().restore()
        self._mark = self._marked()

    def seems_unchanged(self) -> bool:
        return self._sample is not None and self._marked() == self._mark and torch.equal(*self._sample)


def compared_on_gpu(tensors: Iterable[TensorValues]) -> dict[Place, dict[Any, Any]]:
    """Return the `changes` of those tensors that are on a GPU and have kept their form, with one wait for them all."""
    by_device: dict[torch.device, list[TensorValues]] = {}
    for place in (each for each in tensors if each.live.is_cuda):
        live, (values, _, requires_grad) = place.live, place.saved
        form = values.device, values.shape, values.dtype, requires_grad
        if (live.device, live.shape, live.dtype, live.requires_grad) == form and live.numel():
            by_device.setdefault(live.device, []).append(place)
    found: dict[Place, dict[Any, Any]] = {}
    for alike in by_device.values():
        are_same = same_bits([each.live for each in alike], [each.saved[0] for each in alike])
        found |= {place: {} if is_same else place.as_changed() for place, is_same in zip(alike, are_same, strict=True)}
    return found
