"""Detects changes to any object, including those that kuiper can neither undo nor store."""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Iterator, Mapping
from types import ModuleType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from kuiper.boundary.kinds import GENERATORS, generator_state

_OF_MODULE = frozenset(vars(nn.Module()))
"""The attributes in which a module holds its tensors, layers, hooks and mode."""


class Attributes:
    """The attributes of an instance, as they were after its construction."""

    def __init__(self, instance: Any) -> None:
        self._fingerprints = {name: fingerprint(each, set()) for name, each in attributes_of(instance).items()}
        self._versions: Any = None

    def changed(self, instance: Any) -> list[str]:
        """Return the names of the attributes that have other values now, in the instance or in a copy of it."""
        return [
            name
            for name, each in attributes_of(instance).items()
            if fingerprint(each, set()) != self._fingerprints.get(name)
        ]

    def is_touched(self, instance: Any) -> bool:
        """Return False if nothing has changed since the last call. Of GPU tensors, only version counters are read."""
        before, self._versions = self._versions, fingerprint(instance, set(), by_version=True)
        return bool(self._versions != before)


def attributes_of(instance: Any) -> dict[str, Any]:
    """Return the attributes of an instance. Those of a module include its own tensors and layers."""
    found = dict(getattr(instance, "__dict__", {}))
    found |= {name: getattr(instance, name) for name in getattr(instance, "__slots__", ()) if hasattr(instance, name)}
    if not isinstance(instance, nn.Module):
        return found
    tensors = (*instance.named_parameters(recurse=False), *instance.named_buffers(recurse=False))
    return {name: found[name] for name in found if name not in _OF_MODULE} | dict(
        (*tensors, *instance.named_children())
    )


def fingerprint(value: Any, seen: set[int], by_version: bool = False) -> Any:
    """Return a value that is equal for deep copies of an object, and changes whenever its contents do."""
    if value is None or isinstance(value, int | float | str | bytes | np.generic):
        return repr(value)
    if isinstance(value, Tensor):
        if by_version and not (value.is_cpu or value.is_inference()):
            return id(value), value._version
        dense = value.detach().to_dense().cpu().flatten().clone(memory_format=torch.contiguous_format)
        return value.shape, zlib.crc32(dense.view(torch.uint8).numpy().data)
    if isinstance(value, np.ndarray):
        return value.shape, zlib.crc32(value.tobytes())
    if isinstance(value, GENERATORS):
        return fingerprint(generator_state(value), set())
    if isinstance(value, Iterator) and not hasattr(value, "write"):
        return object()  # Its position cannot be read.
    if isinstance(value, type | ModuleType) or id(value) in seen or type(value).__module__ == "logging":
        return ""
    seen = seen | {id(value)}
    if isinstance(value, set | frozenset):
        return frozenset(map(repr, value))
    if isinstance(value, list | tuple | deque):
        return [fingerprint(each, seen, by_version) for each in value]
    entries = value if isinstance(value, Mapping) else attributes_of(value)
    return [(fingerprint(name, seen), fingerprint(each, seen, by_version)) for name, each in entries.items()]
