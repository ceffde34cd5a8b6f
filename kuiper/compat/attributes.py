"""Reads the attributes of nodes as releases up to 0.8.0 stored them."""

import copy
from collections.abc import Iterable
from typing import Any

from torch import nn

from kuiper._base.tensors import named_tensors
from kuiper.boundary.codec.lost import Lost
from kuiper.boundary.objects import Change, Objects
from kuiper.boundary.places import Entries
from kuiper.boundary.plain_changes import from_plain, tag_of


def load_changes(tree: Iterable[Any], objects: Objects) -> list[Change]:
    """Return a node's changes, with a `Lost` for each entry that the tree lacks."""

    def resolve(value: Any) -> Any:
        if tag_of(value) == "(copy)":
            return _rebuild_copy(value[1], objects.find(value[1]["path"]))
        return Lost(value[1]) if tag_of(value) == "(lost)" else value

    changes = from_plain(tree, objects, resolve)
    for path, key, value in changes:
        if isinstance(value, Lost) and key is None and isinstance(objects.places.get(path), Entries):
            value.fail()  # Even its key is unknown.
    return changes


def _rebuild_copy(stored: dict[str, Any], original: nn.Module) -> nn.Module:
    """Return a copy of a module with the stored tensors and modes."""
    module = copy.deepcopy(original)
    for layer, training in zip(module.modules(), stored["modes"], strict=True):
        layer.training = training
    for name, tensor in named_tensors(module).items():
        values, requires_grad, gradient = stored["tensors"][name]
        tensor.detach().copy_(values)
        tensor.requires_grad_(requires_grad).grad = gradient
    return module
