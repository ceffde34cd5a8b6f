"""Read a batch of a well-known in-memory Dataset at once, without calling its `__getitem__`.

Nothing is copied or planned ahead: each batch looks at the Dataset's attributes as `__getitem__` would.
"""

from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.batch_transforms import UNIFORM, Pipeline, Unsupported, copied
from kuiper.data.collate import stack

_TORCH, _VISION = "torch.utils.data.dataset", "torchvision.datasets"
_KNOWN = {  # the module and class that define `__getitem__`, and the class that defines `__len__`
    (_TORCH, "Subset", "Subset"),
    (_TORCH, "ConcatDataset", "ConcatDataset"),
    (_TORCH, "TensorDataset", "TensorDataset"),
    (f"{_VISION}.mnist", "MNIST", "MNIST"),
    (f"{_VISION}.mnist", "QMNIST", "MNIST"),
    (f"{_VISION}.cifar", "CIFAR10", "CIFAR10"),
    (f"{_VISION}.svhn", "SVHN", "SVHN"),
}
_KINDS = {((module, f"{item}.__getitem__"), (module, f"{size}.__len__")): item for module, item, size in _KNOWN}
Part = tuple[Any, np.ndarray, np.ndarray]
"""An innermost Dataset, indices into it, and the rows of the batch that these samples fill."""


def read_batch(dataset: Any, indices: np.ndarray, key: int | None) -> tuple[tuple[Tensor, ...], torch.Generator | None]:
    """Return the stacked items of the samples, as if they were read in order after `seed_globals(key)`.

    Without a key, the draws go on from the state of torch's generator, which is not changed.
    The second result is a generator in the state in which that would leave torch's; None if nothing is drawn.

    Raises:
        Unsupported: a Dataset or a transform is unknown, or the samples differ in shape or dtype.
    """
    parts = list(parts_of(dataset, indices, np.arange(len(indices))))
    loaded = [_load(inner, at) for inner, at, _ in parts]
    counts = np.zeros(len(indices), np.int64)
    for (_, _, rows), (_, pipeline) in zip(parts, loaded, strict=True):
        counts[rows] = len(pipeline.draws) if pipeline else 0
    # Each draw takes one word from the generator. So all words are drawn once for each kind, and then picked.
    starts, streams, generator = counts.cumsum() - counts, {}, None
    for kind in {kind for _, pipeline in loaded if pipeline for kind in pipeline.draws}:
        generator, size = torch.Generator(), (int(counts.sum()),)
        if key is None:
            generator.set_state(torch.get_rng_state())
        else:
            generator.manual_seed(key & 0x7FFFFFFFFFFFFFFF)
        if kind == UNIFORM:
            streams[kind] = torch.rand(size, generator=generator)
        else:
            streams[kind] = torch.randint(kind, size, generator=generator)
    for (_, _, rows), (items, pipeline) in zip(parts, loaded, strict=True):
        if pipeline:
            items[0] = pipeline(items[0], (streams[kind][starts[rows] + at] for at, kind in enumerate(pipeline.draws)))
    if len(parts) == 1:
        return tuple(loaded[0][0]), generator
    if len({tuple((item.shape[1:], item.dtype) for item in items) for items, _ in loaded}) > 1:
        raise Unsupported("the parts of a ConcatDataset differ in shape or dtype")
    order = torch.from_numpy(np.concatenate([rows for _, _, rows in parts]).argsort())
    return tuple(torch.cat(each)[order] for each in zip(*(items for items, _ in loaded), strict=True)), generator


def parts_of(dataset: Any, indices: np.ndarray, rows: np.ndarray) -> Iterator[Part]:
    """Follow indices through Subset and ConcatDataset. Raises `Unsupported` at a Dataset that is not known."""
    kind, size = _kind(dataset), len(dataset)
    if indices.dtype.kind not in "iu" or indices.ndim != 1 or not -size <= indices.min() <= indices.max() < size:
        raise Unsupported("a Subset has invalid indices")
    indices = indices.astype(np.int64) % size
    if kind == "Subset":
        yield from parts_of(dataset.dataset, np.asarray(_picked(dataset.indices, indices)), rows)
    elif kind == "ConcatDataset":
        ends = dataset.cumulative_sizes
        owners = np.searchsorted(ends, indices, "right")
        order = owners.argsort(kind="stable")
        for own in np.split(order, np.flatnonzero(np.diff(owners[order])) + 1):
            part = owners[own[0]]
            yield from parts_of(dataset.datasets[part], indices[own] - (ends[part - 1] if part else 0), rows[own])
    else:
        yield dataset, indices, rows


def _kind(dataset: Any) -> str:
    """Return the name of the known class whose `__getitem__` and `__len__` a Dataset has."""
    kind = _KINDS.get((_origin(dataset, "__getitem__"), _origin(dataset, "__len__")))
    if kind is None or _origin(dataset, "__getitems__") not in (("", ""), (_TORCH, "Subset.__getitems__")):
        raise Unsupported(f"{type(dataset).__name__} is not a known in-memory Dataset, or changes how it is indexed")
    return kind


def _origin(dataset: Any, name: str) -> tuple[str, str]:
    """Return the module and name under which a method was compiled. Unlike `__qualname__`, no wrapper copies them."""
    method: Any = getattr(type(dataset), name, None)
    if not hasattr(method, "__code__"):
        return "", "" if method is None else name
    return method.__globals__.get("__name__"), method.__code__.co_qualname


def _load(dataset: Any, indices: np.ndarray) -> tuple[list[Tensor], Pipeline | None]:
    """Return copies of the stored items, and the transform of the first."""
    kind, own = _kind(dataset), vars(dataset)
    if kind == "TensorDataset":
        if not all(type(each) is Tensor and each.layout is torch.strided for each in dataset.tensors):
            raise Unsupported("a TensorDataset holds something other than dense tensors")
        index = torch.from_numpy(indices)
        return [each.index_select(0, index.to(each.device)) for each in dataset.tensors], None
    if "transform" not in own or dataset.target_transform is not None or not own.get("compat", True):
        raise Unsupported(f"{type(dataset).__name__} has a target_transform, or computes its targets or its transform")
    pixels = np.asarray(_picked(dataset.data, indices))
    if kind == "CIFAR10" and pixels.ndim == 4:
        pixels = pixels.transpose(0, 3, 1, 2)
    if pixels.dtype != np.uint8 or not (pixels.ndim == 3 or (pixels.ndim == 4 and pixels.shape[1] == 3)):
        raise Unsupported(f"the data of {type(dataset).__name__} is not grey or RGB images of uint8")
    targets = _picked(dataset.labels if kind == "SVHN" else dataset.targets, indices)
    labels = stack(targets, None) if isinstance(targets, list) else copied(targets)
    if type(labels) is not Tensor:
        raise Unsupported(f"the targets of {type(dataset).__name__} are not numbers")
    if kind != "CIFAR10":
        labels = (labels[:, 0] if kind == "QMNIST" else labels).long().clone(memory_format=torch.contiguous_format)
    images = copied(pixels[:, None] if pixels.ndim == 3 else pixels)
    return [images, labels], Pipeline(dataset.transform, pixels.shape[-2:])


def _picked(values: Any, indices: np.ndarray) -> np.ndarray | list[Any]:
    """Return some entries of an array or a tensor as an array, and those of another sequence as a list."""
    if isinstance(values, np.ndarray | Tensor):
        return np.asarray(values.numpy() if isinstance(values, Tensor) else values)[indices]
    return [values[index] for index in indices.tolist()]
