"""Batches in the form that the user's own functions get.

kuiper splits a batch into inputs and targets, on which attacks and metrics act. The user's functions get it in one
piece again, as a DataLoader would yield it.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch.utils._pytree import register_pytree_node, tree_flatten, tree_unflatten


@dataclass(frozen=True)
class _Layout:
    """The structure of a split batch. A list of keys stands for a dict or tuple of items, and one key for one item."""

    container: type
    keys: tuple[Any, ...]
    inputs: Any
    targets: Any
    dtypes: tuple[torch.dtype | None, ...]


@dataclass(frozen=True)
class _Inputs:
    """The inputs of the model, with what else is needed to join the batch. Without a layout they are the batch."""

    _model: Any
    _others: dict[Any, Any]
    _layout: _Layout | None


def _unflatten(parts: Iterable[Any], layout: _Layout | None) -> _Inputs:
    model, others = parts
    return _Inputs(model, others, layout)


register_pytree_node(_Inputs, lambda each: ([each._model, each._others], each._layout), _unflatten)


def without_targets(batch: Any, samples: int) -> tuple[Any, torch.Tensor]:
    """Return a batch that has no targets as inputs, and zeros in place of the targets."""
    return _Inputs(batch, {}, None), torch.zeros(samples)


def joinable(
    batch: Any, item: Callable[[Any], Any], inputs: Any, targets: Any, input_keys: Any, target_keys: Any
) -> Any:
    """Return inputs from which `whole_batch` can restore a collated batch.

    Args:
        batch: or one of its samples, for its structure.
        item: returns the collated item of a key.
        targets: as the batch holds them, before any conversion.
        input_keys, target_keys: the place of the inputs and the targets in the batch: a key, or a list of keys.
    """
    keys = tuple(batch) if isinstance(batch, Mapping) else tuple(range(len(batch)))
    dtypes = tuple(getattr(leaf, "dtype", None) for leaf in tree_flatten(targets)[0])
    if (keys, input_keys, target_keys, dtypes) == ((0, 1), 0, 1, (torch.int64,)) and torch.is_tensor(inputs):
        return inputs
    taken = [key for part in (input_keys, target_keys) for key in (part if isinstance(part, list) else [part])]
    container = dict if isinstance(batch, Mapping) else type(batch)
    layout = _Layout(container, keys, input_keys, target_keys, dtypes)
    return _Inputs(inputs, {key: item(key) for key in keys if key not in taken}, layout)


def whole_batch(inputs: Any, targets: Any) -> Any:
    """Join the inputs and targets of a batch."""
    if isinstance(inputs, Mapping):
        return {**inputs, "labels": targets}
    if not isinstance(inputs, _Inputs):
        return (*inputs, targets) if isinstance(inputs, tuple) else (inputs, targets)
    layout = inputs._layout
    if layout is None:
        return inputs._model
    leaves, structure = tree_flatten(targets)
    leaves = [
        leaf.to(kind) if torch.is_tensor(leaf) else leaf for leaf, kind in zip(leaves, layout.dtypes, strict=True)
    ]
    items = inputs._others | _by_key(layout.inputs, inputs._model)
    items |= _by_key(layout.targets, tree_unflatten(leaves, structure))
    if layout.container is dict:
        return {key: items[key] for key in layout.keys}
    return getattr(layout.container, "_make", layout.container)(items[key] for key in layout.keys)


def model_inputs(inputs: Any) -> Any:
    """Return the part of the inputs that the model takes."""
    return inputs._model if isinstance(inputs, _Inputs) else inputs


def on_model_inputs(change: Callable[[Any, int], Any]) -> Callable[[Any, int], Any]:
    """Extend a function of (the model's inputs, count), such as a backdoor trigger, to joinable inputs."""

    def extended(inputs: Any, count: int) -> Any:
        changed = change(model_inputs(inputs), count)
        return replace(inputs, _model=changed) if isinstance(inputs, _Inputs) else changed

    return extended


def _by_key(keys: Any, part: Any) -> dict[Any, Any]:
    if not isinstance(keys, list):
        return {keys: part}
    return dict(part) if isinstance(part, Mapping) else dict(zip(keys, part, strict=True))
