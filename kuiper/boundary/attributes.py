"""The attributes of an instance of the user's class: which of them have changed, and their form in a checkpoint."""

from __future__ import annotations

import random
import zlib
from collections import deque
from collections.abc import Iterator, Mapping
from types import ModuleType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

GENERATORS = (torch.Generator, np.random.Generator, np.random.RandomState, random.Random)
_OF_MODULE = frozenset(vars(nn.Module()))
"""The attributes in which a module holds its tensors, layers, hooks and mode."""


class Attributes:
    """The attributes of an instance, as they were after its construction."""

    def __init__(self, instance: Any) -> None:
        self._fingerprints = {name: _fingerprint(each, set()) for name, each in _of(instance).items()}
        self._loadable = {name for name, each in _of(instance).items() if hasattr(each, "load_state_dict")}

    def changed(self, instance: Any) -> list[str]:
        """Return the names of the attributes that have other values now, in the instance or in a copy of it."""
        return [
            name for name, each in _of(instance).items() if _fingerprint(each, set()) != self._fingerprints.get(name)
        ]

    def saved(self, instance: Any) -> Any:
        """Return the instance's own `state_dict()`, or else its changed attributes.

        A module or an optimizer that `__init__` has made is represented by its `state_dict()`.
        """
        if _saves_itself(instance):
            return instance.state_dict()
        now = _of(instance)
        return {
            name: now[name].state_dict() if name in self._loadable else now[name] for name in self.changed(instance)
        }

    def load(self, instance: Any, saved: Any) -> None:
        """Give a new instance what `saved` has returned."""
        if _saves_itself(instance):
            instance.load_state_dict(saved)
            return
        for name, value in saved.items():
            if name in self._loadable:
                getattr(instance, name).load_state_dict(value)
            elif isinstance(parameter := getattr(instance, name, None), Tensor) and parameter.requires_grad:
                parameter.data = value.detach()  # An optimizer may refer to it.
            else:
                setattr(instance, name, value)


def _saves_itself(instance: Any) -> bool:
    """Return True for a `state_dict` of the user's. That of `nn.Module` leaves out optimizers and counters."""
    return getattr(type(instance), "state_dict", nn.Module.state_dict) is not nn.Module.state_dict


def _of(instance: Any) -> dict[str, Any]:
    found = dict(getattr(instance, "__dict__", {}))
    found |= {name: getattr(instance, name) for name in getattr(instance, "__slots__", ()) if hasattr(instance, name)}
    if not isinstance(instance, nn.Module):
        return found
    tensors = (*instance.named_parameters(recurse=False), *instance.named_buffers(recurse=False))
    return {name: found[name] for name in found if name not in _OF_MODULE} | dict(
        (*tensors, *instance.named_children())
    )


def _fingerprint(value: Any, seen: set[int]) -> Any:
    """Return a value that is equal for deep copies of an object, and changes whenever its contents do."""
    if value is None or isinstance(value, int | float | str | bytes | np.generic):
        return repr(value)
    if isinstance(value, Tensor):
        dense = value.detach().to_dense().cpu().flatten().clone(memory_format=torch.contiguous_format)
        return value.shape, zlib.crc32(dense.view(torch.uint8).numpy().data)
    if isinstance(value, np.ndarray):
        return value.shape, zlib.crc32(value.tobytes())
    if isinstance(value, torch.Generator | np.random.RandomState):
        return _fingerprint(value.get_state(), set())
    if isinstance(value, np.random.Generator | random.Random):
        return _fingerprint(value.getstate() if isinstance(value, random.Random) else value.bit_generator.state, set())
    if isinstance(value, Iterator) and not hasattr(value, "write"):
        return object()  # Its position cannot be read.
    if isinstance(value, type | ModuleType) or id(value) in seen or type(value).__module__ == "logging":
        return ""
    seen = seen | {id(value)}
    if isinstance(value, set | frozenset):
        return frozenset(map(repr, value))
    if isinstance(value, list | tuple | deque):
        return [_fingerprint(each, seen) for each in value]
    entries = value if isinstance(value, Mapping) else _of(value)
    return [(_fingerprint(name, seen), _fingerprint(each, seen)) for name, each in entries.items()]
