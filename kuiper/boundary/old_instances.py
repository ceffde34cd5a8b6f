"""Reads the attributes of servers, aggregators and algorithms as releases up to 0.8.0 stored them."""

from typing import Any

import torch
from torch import Tensor, nn

from kuiper.boundary.fingerprints import attributes_of
from kuiper.boundary.kinds import GENERATORS, set_generator_state
from kuiper.boundary.state import replace_tensors

_LAYERS = "(layers)"
"""The name under which a checkpoint holds the changed attributes of layers."""
_HELD = "(tensors)"
"""The name under which it holds `requires_grad`, `.grad` and any unsaved values of parameters."""
_ALIASES = "(aliases)"
"""The name of a list that says for each stored tensor which module or optimizer shares it, if any."""


def load_instance(instance: Any, stored: Any) -> None:
    """Give a new instance its stored attributes."""
    loadable = {name for name, each in attributes_of(instance).items() if hasattr(each, "load_state_dict")}
    plain = {name: each for name, each in stored.items() if name not in (*loadable, _ALIASES, _HELD)}
    held, aliases = _held_tensors(instance), iter(stored.get(_ALIASES, ()))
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
        if isinstance(getattr(instance, name, None), GENERATORS):
            set_generator_state(getattr(instance, name), value)
        elif isinstance(parameter := getattr(instance, name, None), Tensor) and parameter.requires_grad:
            parameter.data = value.detach()  # It stays a parameter.
        else:
            setattr(instance, name, value)
    for name in (name for name in stored if name in loadable):
        getattr(instance, name).load_state_dict(stored[name])


def _held_tensors(instance: Any) -> dict[tuple[str, str | int], Tensor]:
    """Return the tensors that the instance's modules and optimizers refer to."""
    found: dict[tuple[str, str | int], Tensor] = {}
    for name, owner in attributes_of(instance).items():
        if isinstance(owner, nn.Module):
            found |= {(name, key): each for key, each in (*owner.named_parameters(), *owner.named_buffers())}
        elif isinstance(owner, torch.optim.Optimizer):
            tensors = (each for group in owner.param_groups for each in group["params"])
            found |= {(name, index): each for index, each in enumerate(tensors)}
    return found
