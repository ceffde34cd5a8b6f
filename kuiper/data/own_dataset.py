"""The Dataset that the user's function has returned. With `own_samples`, the user's code reads it directly."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from torch.utils.data import ConcatDataset

from kuiper.data.source import Source

_LABELS = ("targets", "target", "labels", "label", "_labels", "y", "Y")
_INPUTS = ("data", "samples", "images", "x", "X")
_TRANSFORMS = ("transform", "target_transform", "transforms")
Path = tuple[str | int, ...]


@dataclass(eq=False)
class OwnDataset:
    """One set of the user's.

    Attributes:
        is_per_client: True if `dataset` is the ConcatDataset that kuiper has made of one Dataset per client.
        groups: the indices of each client in the user's order, if the function has returned them.
        has_known_images: True if `kuiper.data.known_images` can read its samples.
        example: one of its samples.
        edited: the name of an attribute that a call has left changed, or "".
    """

    dataset: Any
    is_per_client: bool = False
    groups: Sequence[np.ndarray] = ()
    has_known_images: bool = False
    example: Any = None
    edited: str = ""

    @cached_property
    def objects(self) -> dict[Path, Any]:
        """The Datasets within this one, and their contents. Every process has the same paths."""
        return dict(_objects_in(self.dataset, ()))

    @cached_property
    def paths(self) -> dict[int, Path]:
        """The path of each of the `objects`, by its id."""
        return {id(each): path for path, each in self.objects.items()}


class Located(NamedTuple):
    """Some samples in the user's terms.

    Attributes:
        part: the number of the client's Dataset that holds them; None for the whole set.
        indices: into that Dataset.
        labels: the class of each sample of that Dataset; None if the targets are not classes.
    """

    own: OwnDataset
    part: int | None
    indices: np.ndarray
    labels: np.ndarray | None

    @property
    def dataset(self) -> Any:
        return self.own.dataset if self.part is None else self.own.dataset.datasets[self.part]


def locate(source: Source, indices: np.ndarray, client: int | None = None) -> Located | None:
    """Find some samples in the user's Dataset. Return None without `own_samples`, or if there is no such Dataset.

    Args:
        client: the number of the client whose samples they are, if the partition goes by client.
    """
    source, indices = source.unwrapped(indices)
    if (own := source._own_dataset) is None:
        return None
    if indices.min() < 0 or indices.max() >= len(source):  # They are of several clients of `client_dataset`.
        return None
    if own.is_per_client:
        first, last = np.searchsorted(own.dataset.cumulative_sizes, [indices.min(), indices.max()], "right").tolist()
        if first == last:
            return in_part(source, first, indices - _start(own, first))
    if client is not None and client < len(own.groups):
        in_order = own.groups[client][np.isin(own.groups[client], indices)]
        if len(in_order) == len(indices):  # An attacker may have the samples of all clients.
            indices = in_order
    return in_part(source, None, indices)


def in_part(source: Source, part: int | None, indices: np.ndarray) -> Located:
    """Return the samples at some indices of a client's Dataset, or of the whole set."""
    assert source._own_dataset is not None
    labels = None if source.labels is None else source.labels.cpu().numpy()
    if labels is not None and part is not None:
        labels = labels[_start(source._own_dataset, part) : _start(source._own_dataset, part + 1)]
    return Located(source._own_dataset, part, indices, labels)


def _start(own: OwnDataset, part: int) -> int:
    return own.dataset.cumulative_sizes[part - 1] if part else 0


def contents(dataset: Any) -> Iterator[tuple[str, Any]]:
    """Iterate over the labels, inputs and transforms that a Dataset has under the usual names.

    Its other attributes may be caches, which reading fills.
    """
    attributes = getattr(dataset, "__dict__", {})
    for name in (*_LABELS, *_INPUTS, *_TRANSFORMS):
        if name in attributes:
            yield name, attributes[name]
    if isinstance(tensors := attributes.get("tensors"), tuple | list):
        yield from ((f"tensors[{number}]", each) for number, each in enumerate(tensors))


def wrapped(dataset: Any) -> Sequence[Any]:
    """Return the Datasets within a ConcatDataset, or the one within a Subset or a similar wrapper."""
    if isinstance(dataset, ConcatDataset):
        return dataset.datasets
    inner = getattr(dataset, "__dict__", {}).get("dataset")
    return [inner] if hasattr(inner, "__getitem__") and not isinstance(inner, str) else []


def _objects_in(dataset: Any, path: Path) -> Iterator[tuple[Path, Any]]:
    yield path, dataset
    yield from (((*path, name), each) for name, each in contents(dataset))
    for number, inner in enumerate(wrapped(dataset)):
        yield from _objects_in(inner, (*path, number))
