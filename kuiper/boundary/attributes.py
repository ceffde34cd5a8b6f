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

from kuiper.boundary.state import flatten, leaves_by_path, replace_tensors
from kuiper.errors import JobFailed

GENERATORS = (torch.Generator, np.random.Generator, np.random.RandomState, random.Random)
_OF_MODULE = frozenset(vars(nn.Module()))
"""The attributes in which a module holds its tensors, layers, hooks and mode."""
_LAYERS = "(layers)"
"""The name under which a checkpoint holds the changed attributes of layers."""
_HELD = "(tensors)"
"""The name under which it holds `requires_grad`, `.grad` and any unsaved values of parameters."""
_ALIASES = "(aliases)"
"""The name of a list that says for each stored tensor which module or optimizer shares it, if any."""


class Attributes:
    """The attributes of an instance, as they were after its construction."""

    def __init__(self, instance: Any) -> None:
        self._fingerprints = {name: fingerprint(each, set()) for name, each in _of(instance).items()}
        self._loadable = {name for name, each in _of(instance).items() if hasattr(each, "load_state_dict")}
        self._generators = {name for name, each in _of(instance).items() if isinstance(each, GENERATORS)}
        self._requires_grad = {path: each.requires_grad for path, each in self._held_tensors(instance).items()}
        layers = self._layer_attributes(instance)
        self._layer_fingerprints = {path: fingerprint(each, set()) for path, each in layers.items()}
        self._versions: Any = None

    def changed(self, instance: Any) -> list[str]:
        """Return the names of the attributes that have other values now, in the instance or in a copy of it."""
        return [
            name for name, each in _of(instance).items() if fingerprint(each, set()) != self._fingerprints.get(name)
        ]

    def is_touched(self, instance: Any) -> bool:
        """Return False if nothing has changed since the last call. Of GPU tensors, only version counters are read."""
        before, self._versions = self._versions, fingerprint(instance, set(), by_version=True)
        return bool(self._versions != before)

    def saved(self, instance: Any) -> Any:
        """Return the instance's own `state_dict()`, or else its changed attributes.

        A module or an optimizer that `__init__` has made is represented by its `state_dict()`, and a random number
        generator by its state.
        """
        if _saves_itself(instance):
            return instance.state_dict()
        now = _of(instance)
        now |= {name: generator_state(now[name]) for name in self._generators if isinstance(now.get(name), GENERATORS)}
        return {
            name: now[name].state_dict() if name in self._loadable else now[name] for name in self.changed(instance)
        }

    def stored(self, instance: Any) -> Any:
        """Return `saved` for a checkpoint, with what the `state_dict()` of modules and optimizers leaves out."""
        saved = self.saved(instance)
        if _saves_itself(instance):
            return saved
        settings = {
            path: value
            for path, value in self._layer_attributes(instance).items()
            if fingerprint(value, set()) != self._layer_fingerprints.get(path) and _can_store(value)
        }
        saved |= {_LAYERS: settings} if settings else {}
        held = self._held_tensors(instance)
        by_memory = {_memory_of(each): path for path, each in held.items() if each.layout is torch.strided}
        plain = {name: each for name, each in saved.items() if name not in self._loadable}
        aliases = []
        for _, leaf in leaves_by_path(plain):
            if isinstance(leaf, Tensor):
                path = by_memory.get(_memory_of(leaf)) if leaf.layout is torch.strided and leaf.numel() else None
                aliases.append(path and (path, leaf is held[path]))
        extras = {_ALIASES: aliases if any(aliases) else None, _HELD: self._unsaved(held)}
        return saved | {name: each for name, each in extras.items() if each}

    def _unsaved(self, held: dict[tuple[str, str | int], Tensor]) -> dict[Any, Any]:
        """Return `requires_grad`, the gradient and, if only an optimizer has the tensor, its values."""
        found: dict[Any, Any] = {}
        seen = set()
        for path, each in sorted(held.items(), key=lambda item: isinstance(item[0][1], int)):  # modules first
            values = each.detach() if isinstance(path[1], int) else None
            gradient = each.grad if each.is_leaf and _can_store(each.grad) else None
            is_plain = values is None and gradient is None and each.requires_grad == self._requires_grad.get(path)
            if not (is_plain or id(each) in seen or not each.is_leaf):
                found[path] = each.requires_grad, gradient, values
            seen.add(id(each))
        return found

    def load(self, instance: Any, stored: Any) -> None:
        """Give a new instance what `stored` has returned."""
        if _saves_itself(instance):
            instance.load_state_dict(stored)
            return
        plain = {name: each for name, each in stored.items() if name not in (*self._loadable, _ALIASES, _HELD)}
        held, aliases = self._held_tensors(instance), iter(stored.get(_ALIASES, ()))
        for path, (requires_grad, gradient, values) in stored.get(_HELD, {}).items():
            if path in held:
                if values is not None and values.shape != held[path].shape:
                    held[path].data = values
                elif values is not None:
                    held[path].detach().copy_(values)
                held[path].requires_grad_(requires_grad).grad = None if gradient is None else gradient.to(held[path])

        def linked(value: Tensor) -> Tensor:
            path, is_same_object = next(aliases, None) or (None, False)
            if path not in held or held[path].shape != value.shape:
                return value
            held[path].detach().copy_(value.detach())
            return held[path] if is_same_object else held[path].detach()

        replace_tensors(plain, linked)
        for (name, layer, attribute), value in plain.pop(_LAYERS, {}).items():
            setattr(getattr(instance, name).get_submodule(layer), attribute, value)
        for name, value in plain.items():
            if name in self._generators:
                set_generator_state(getattr(instance, name), value)
            elif isinstance(parameter := getattr(instance, name, None), Tensor) and parameter.requires_grad:
                parameter.data = value.detach()  # It stays a parameter.
            else:
                setattr(instance, name, value)
        for name in (name for name in stored if name in self._loadable):
            getattr(instance, name).load_state_dict(stored[name])

    def _layer_attributes(self, instance: Any) -> dict[tuple[str, str, str], Any]:
        """Return the modes, plain attributes and unsaved buffers of the layers in the instance's modules."""
        found: dict[tuple[str, str, str], Any] = {}
        for name, module in _of(instance).items():
            is_saved = name in self._loadable and isinstance(module, nn.Module)
            for path, layer in module.named_modules() if is_saved else ():
                own = {key: each for key, each in vars(layer).items() if key == "training" or key not in _OF_MODULE}
                own |= {key: getattr(layer, key, None) for key in layer._non_persistent_buffers_set}
                found |= {(name, path, key): each for key, each in own.items()}
        return found

    def _held_tensors(self, instance: Any) -> dict[tuple[str, str | int], Tensor]:
        """Return the tensors that the instance's modules and optimizers refer to."""
        found: dict[tuple[str, str | int], Tensor] = {}
        for name, owner in _of(instance).items():
            if name in self._loadable and isinstance(owner, nn.Module):
                found |= {(name, key): each for key, each in (*owner.named_parameters(), *owner.named_buffers())}
            elif name in self._loadable and isinstance(owner, torch.optim.Optimizer):
                tensors = (each for group in owner.param_groups for each in group["params"])
                found |= {(name, index): each for index, each in enumerate(tensors)}
        return found


def generator_state(generator: Any) -> Any:
    """Return the state of one of `GENERATORS`."""
    if isinstance(generator, np.random.Generator):
        return generator.bit_generator.state
    return generator.getstate() if isinstance(generator, random.Random) else generator.get_state()


def set_generator_state(generator: Any, state: Any) -> None:
    if isinstance(generator, np.random.Generator):
        generator.bit_generator.state = state
    else:
        (generator.setstate if isinstance(generator, random.Random) else generator.set_state)(state)


def _memory_of(tensor: Tensor) -> tuple[Any, ...]:
    return tensor.device, tensor.data_ptr(), tensor.shape, tensor.stride()


def _can_store(value: Any) -> bool:
    """Return False for an object that a layer keeps from its last call, such as a distribution."""
    try:
        flatten(value, strict=True)
    except JobFailed:
        return False
    return True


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
    entries = value if isinstance(value, Mapping) else _of(value)
    return [(fingerprint(name, seen), fingerprint(each, seen, by_version)) for name, each in entries.items()]
