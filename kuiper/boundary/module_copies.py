"""Stores a deep copy of one of a job's modules, such as a client's previous model, as plain tensors and flags."""

from __future__ import annotations

import copy
from typing import Any

import torch
from torch import Tensor, nn

from kuiper.boundary.attributes import fingerprint
from kuiper.boundary.objects import Objects

_STORED = ("training", "_parameters", "_buffers", "_modules", "_flat_weights", "_flat_weight_refs")
"""The attributes that `rebuild_copy` restores. Recurrent layers refer to their parameters in the last two."""


def describe_copy(module: nn.Module, objects: Objects, seen: set[int]) -> dict[str, Any] | None:
    """Return what `rebuild_copy` needs; None unless a module of the snapshot differs only in its values and modes.

    Args:
        seen: the ids of layers and tensors, and the `memory_of` tensors, that are stored elsewhere. A rebuilt copy
            would not share them.
    """
    tensors = _tensors(module)
    parts = {id(each) for each in (*module.modules(), *tensors.values())} | set(map(memory_of, tensors.values()))
    if parts & seen or parts & objects.paths.keys():
        return None
    seen |= parts
    layout = _layout(module)
    for path, original in objects.by_path.items():
        if type(original) is type(module) and _layout(original) == layout:
            return {
                "path": path,
                "modes": [layer.training for layer in module.modules()],
                "tensors": {name: (each.detach(), each.requires_grad, each.grad) for name, each in tensors.items()},
            }
    return None


def rebuild_copy(stored: dict[str, Any], original: nn.Module) -> nn.Module:
    """Return the module that `describe_copy` has described, given the one at its `path`."""
    module = copy.deepcopy(original)
    for layer, training in zip(module.modules(), stored["modes"], strict=True):
        layer.training = training
    for name, tensor in _tensors(module).items():
        values, requires_grad, gradient = stored["tensors"][name]
        tensor.detach().copy_(values)
        tensor.requires_grad_(requires_grad).grad = gradient
    return module


def memory_of(tensor: Tensor) -> int:
    """Return a number that a tensor has in common with its views, such as the entry of a `state_dict()`."""
    return (tensor.layout == torch.strided and tensor.untyped_storage().data_ptr()) or id(tensor)


def _tensors(module: nn.Module) -> dict[str, Tensor]:
    return dict((*module.named_parameters(), *module.named_buffers()))


def _layout(module: nn.Module) -> list[Any]:
    """Return all about a module that is not stored. The copies of hooks keep their ids."""
    layout: list[Any] = [(name, each.shape, each.dtype, each.device) for name, each in _tensors(module).items()]
    for name, layer in module.named_modules():
        own = {key: each for key, each in vars(layer).items() if key not in _STORED}
        hooks = {key: list(own.pop(key)) for key in list(own) if "_hooks" in key and isinstance(own[key], dict)}
        layout.append((name, type(layer), hooks, fingerprint(own, set())))
    return layout
