"""Turn the samples of a torch Dataset into a batch of inputs and targets."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from numbers import Number
from pathlib import PurePath
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

from kuiper.data.dataset import IGNORED
from kuiper.data.source import Batch, tensors_in
from kuiper.data.whole_batch import joinable, without_targets
from kuiper.errors import SpecError

TARGET_KEYS = ("labels", "label", "targets", "target", "y", "mask")
"""Keys that hold the target of a dict sample, in order of preference."""
Keys = str | int | Sequence[str | int] | None


@dataclass(frozen=True)
class Collator:
    """Collates samples and separates inputs from targets.

    Attributes:
        collate_fn: the user's function, as for a DataLoader; None stacks the samples and pads unequal lengths.
        inputs: key or position of the input, or a list of them; None for everything but the target.
        target: key or position of the target, or a list of them; None for the last item or one of `TARGET_KEYS`.
        pad_value: fills up shorter inputs. Integer targets are padded with `IGNORED`, and masks with 0.
        _whole: True if the user's functions get the batches, see `kuiper.data.whole_batch`. They need no targets.
        _pads_left: True to pad before the values, as the tokenizers of some pretrained models do.
    """

    collate_fn: Callable[[list[Any]], Any] | None = None
    inputs: Keys = None
    target: Keys = None
    pad_value: float = 0
    _whole: bool = False
    _pads_left: bool = False

    def __call__(self, samples: list[Any]) -> Batch:
        if self.collate_fn is not None:
            return self.separate(self.collate_fn(samples), len(samples))
        if self._whole and not self._has_target(samples[0]):
            return without_targets(stack(samples, self.pad_value, self._pads_left), len(samples))
        each_input, each_target = zip(*map(self._split, samples), strict=True)
        inputs, targets = stack(each_input, self.pad_value, self._pads_left), stack(each_target, None, self._pads_left)
        return self._finished(inputs, targets, samples[0], partial(self._item, samples))

    def separate(self, batch: Any, count: int) -> Batch:
        """Return the inputs and the targets of a batch of `count` samples that is collated already."""
        if self._whole and not self._has_target(batch):
            return without_targets(dict(batch) if isinstance(batch, Mapping) else batch, count)
        return self._finished(*self._split(batch), batch, batch.__getitem__)

    def _finished(self, inputs: Any, targets: Any, given: Any, item: Callable[[Any], Any]) -> Batch:
        """Convert a split batch. `given` is the batch or one sample, and `item` returns the collated item of a key."""
        is_tensor = isinstance(targets, Tensor)
        if not (is_tensor or tensors_in(targets)):
            raise SpecError(
                f"the targets are not numbers: {targets!r:.80}",
                "return class numbers or tensors, as the last item of each sample",
                key="dataset",
            )
        if isinstance(inputs, list) and tensors_in(inputs):  # default_collate turns tuples into lists
            inputs = tuple(inputs)
        elif isinstance(inputs, Mapping):  # such as a tokenizer's BatchEncoding
            inputs = dict(inputs)
        if self._whole:
            inputs = joinable(given, item, inputs, targets, *self._keys(given))
        return inputs, _for_losses(targets) if is_tensor else tree_map_only(Tensor, _for_losses, targets)

    def _has_target(self, sample: Any) -> bool:
        if self.target is not None:
            return True
        if isinstance(sample, Mapping):
            targets = [sample[key] for key in TARGET_KEYS if key in sample]
        else:
            targets = list(sample[-1:]) if isinstance(sample, tuple | list) else []
        return bool(targets) and len(sample) > 1 and not _is_text(targets[0])

    def _item(self, samples: list[Any], key: Any) -> Any:
        return stack([sample[key] for sample in samples], self.pad_value, self._pads_left)

    def _split(self, sample: Any) -> Batch:
        """Return the inputs and the targets of a sample or of a collated batch."""
        if type(sample) is tuple and len(sample) == 2 and self.inputs is None and self.target is None:
            return sample
        inputs, target = self._keys(sample)
        return _pick(sample, inputs), _pick(sample, target)

    def _keys(self, sample: Any) -> tuple[Any, Any]:
        """Return the places of the inputs and the targets. Each is a key, or a list of keys."""
        keys: list[Any]
        if isinstance(sample, Mapping):
            keys, usual = list(sample), [key for key in TARGET_KEYS if key in sample]
        elif isinstance(sample, tuple | list) and len(sample) > 1:
            keys = list(range(len(sample)))
            usual = keys[-1:]
        else:
            raise SpecError(
                f"a sample is a {type(sample).__name__} without a target",
                "return (input, target) or a dict from __getitem__; for an autoencoder, (x, x)",
                key="dataset",
            )
        target = usual[:1] if self.target is None else _listed(self.target)
        inputs = [key for key in keys if key not in target] if self.inputs is None else _listed(self.inputs)
        if not target or not inputs or any(key not in keys for key in (*inputs, *target)):
            raise SpecError(
                f"cannot find inputs {inputs} and target {target or list(TARGET_KEYS)} among {keys}",
                "name them in the function's result: {'train': ..., 'test': ..., 'inputs': KEY, 'target': KEY}",
                key="dataset",
            )
        if self.inputs is None and isinstance(sample, Mapping):  # file names and raw texts are not inputs
            inputs = [key for key in inputs if not _is_text(sample[key])] or inputs
        return _unwrapped(inputs, self.inputs), _unwrapped(target, self.target)


def stack(values: Sequence[Any], pad_value: float | None, _left: bool = False) -> Any:
    """Stack one value per sample along a new first axis, keeping tuples and dicts.

    Args:
        pad_value: appended along the one axis on which the shapes differ; None for targets.
        _left: prepend it instead.

    Raises:
        SpecError: the values cannot be converted to tensors or padded.
    """
    first = values[0]
    if isinstance(first, Mapping):
        masks = () if pad_value is None else [key for key in first if str(key).endswith(("mask", "type_ids"))]
        return {key: stack([value[key] for value in values], 0 if key in masks else pad_value, _left) for key in first}
    if isinstance(first, tuple) or (isinstance(first, list) and first and not isinstance(first[0], Number | list)):
        return tuple(stack(column, pad_value, _left) for column in zip(*values, strict=True))
    if _is_text(first):
        return list(values)
    if all(type(value) in (int, float) for value in values):
        return torch.tensor(values)
    tensors = [_as_tensor(value) for value in values]
    shapes = {tensor.shape for tensor in tensors}
    if len(shapes) == 1:
        return torch.stack(tensors)
    largest = max(tensors, key=Tensor.numel)
    axes = sum(len(set(sides)) > 1 for sides in zip(*shapes, strict=False))
    if axes > 1 or len(set(map(len, shapes))) > 1 or (pad_value is None and largest.is_floating_point()):
        raise SpecError(
            f"{'targets' if pad_value is None else 'inputs'} of shapes "
            f"{' and '.join(str(list(shape)) for shape in sorted(shapes)[:2])} cannot be padded",
            "return DataLoaders with a collate_fn, or give all samples one shape, for example with Resize",
            key="dataset",
        )
    size = (len(tensors), *map(max, zip(*shapes, strict=True)))
    batch = torch.full(size, IGNORED) if pad_value is None else largest.new_full(size, pad_value)
    for row, tensor in zip(batch, tensors, strict=True):
        part = map(slice, np.subtract(row.shape, tensor.shape), row.shape) if _left else map(slice, tensor.shape)
        row[tuple(part)] = tensor
    return batch


def _as_tensor(value: Any) -> Tensor:
    if isinstance(value, Tensor):
        return value
    if isinstance(value, np.ndarray | np.generic):  # the copy is writable and has no negative strides
        return torch.from_numpy(np.array(value, value.dtype.newbyteorder("="), order="C"))
    if isinstance(value, Number | list):
        return torch.tensor(value)
    raise SpecError(
        f"a sample contains a {type(value).__name__}, which is not a tensor",
        "add a transform such as ToTensor(), or return DataLoaders with a collate_fn",
        key="dataset",
    )


def _for_losses(targets: Tensor) -> Tensor:
    """Convert targets to the types that torch's losses accept: float32 for float64, int64 for integers."""
    if targets.dtype == torch.float64:
        return targets.float()
    return targets if targets.is_floating_point() or targets.is_complex() else targets.long()


def _is_text(value: Any) -> bool:
    return isinstance(value[0] if isinstance(value, list | tuple) and value else value, str | PurePath)


def _listed(keys: str | int | Sequence[str | int]) -> list[Any]:
    return [keys] if isinstance(keys, str | int) else list(keys)


def _unwrapped(keys: list[Any], given: Keys) -> Any:
    """Return a single key by itself, unless the user gave it in a list."""
    return keys[0] if len(keys) == 1 and not isinstance(given, list | tuple) else keys


def _pick(sample: Any, keys: Any) -> Any:
    if not isinstance(keys, list):
        return sample[keys]
    return {key: sample[key] for key in keys} if isinstance(sample, Mapping) else tuple(sample[key] for key in keys)
