"""Detects changes to any object, including those that kuiper can neither undo nor store."""

import zlib
from collections.abc import Callable, Mapping
from types import ModuleType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from kuiper.boundary.kinds import generator_state, is_iterator, is_logger, is_node_data
from kuiper.boundary.walk import Form, form_of, parts_of, table_of

_PIECE = 1 << 16
"""The values that are copied at once, so that they stay in the processor's cache."""
_OF_MODULE = frozenset(vars(nn.Module()))
"""The attributes in which a module holds its tensors, layers, hooks and mode."""
Known = Callable[[Any], Any] | None
"""NumPy array -> its fingerprint if that is known without reading the array, or else None."""


class Attributes:
    """The attributes of an instance, as they were after its construction."""

    def __init__(self, instance: Any) -> None:
        self._fingerprints = {name: fingerprint(each, set()) for name, each in attributes_of(instance).items()}
        self._versions: Any = None

    def changed(self, instance: Any, known: Known = None) -> list[str]:
        """Return the names of the attributes that have other values now, in the instance or in a copy of it."""
        return [
            name
            for name, each in attributes_of(instance).items()
            if fingerprint(each, set(), known=known) != self._fingerprints.get(name)
        ]

    def is_touched(self, instance: Any, known: Known = None) -> bool:
        """Return False if nothing has changed since the last call. Of GPU tensors, only version counters are read."""
        before, self._versions = self._versions, fingerprint(instance, set(), by_version=True, known=known)
        return bool(self._versions != before)


def attributes_of(instance: Any) -> dict[str, Any]:
    """Return the attributes of an instance. Those of a module include its own tensors and layers."""
    found = dict(table_of(instance) or {})
    found.update(parts_of(instance) if form_of(instance) is Form.INSTANCE else ())
    if not isinstance(instance, nn.Module):
        return found
    tensors = (*instance.named_parameters(recurse=False), *instance.named_buffers(recurse=False))
    return {name: found[name] for name in found if name not in _OF_MODULE} | dict(
        (*tensors, *instance.named_children())
    )


def fingerprint(value: Any, seen: set[int], by_version: bool = False, known: Known = None) -> Any:
    """Return a value that is equal for deep copies of an object, and changes whenever its contents do."""
    if (form := form_of(value)) is Form.VALUE:
        return repr(value)
    if isinstance(value, Tensor):
        if by_version and not (value.is_cpu or value.is_inference()):
            return id(value), value._version
        checksum = 0
        for piece in value.detach().to_dense().cpu().flatten().split(_PIECE):
            raw = piece.clone(memory_format=torch.contiguous_format).view(torch.uint8)
            checksum = zlib.crc32(raw.numpy().data, checksum)
        return value.shape, checksum
    if form is Form.ARRAY and not value.dtype.hasobject:
        if known and (found := known(value)):
            return found
        is_plain = type(value) is np.ndarray and value.flags.c_contiguous and value.dtype.kind in "biuf"
        return value.shape, zlib.crc32(value.data if is_plain else value.tobytes())
    if form is Form.GENERATOR:
        return fingerprint(generator_state(value), set())
    if is_iterator(value):
        return object()  # Its position cannot be read.
    if isinstance(value, type | ModuleType) or id(value) in seen or is_logger(type(value)) or is_node_data(type(value)):
        return ""
    seen = seen | {id(value)}
    if isinstance(value, set | frozenset):
        return frozenset(map(repr, value))
    if form in (Form.CONTAINER, Form.ARRAY) and not isinstance(value, Mapping):
        return [fingerprint(each, seen, by_version, known) for _, each in parts_of(value)]
    entries = value if isinstance(value, Mapping) else attributes_of(value)
    return [(fingerprint(name, seen), fingerprint(each, seen, by_version, known)) for name, each in entries.items()]
