"""A source that reads a map-style torch Dataset, with its transforms."""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Callable
from pathlib import PurePath
from typing import Any

import numpy as np
import torch
from torch.utils.data import ConcatDataset, Subset, TensorDataset

from kuiper.boundary.seeding import seeded
from kuiper.data.collate import Collator
from kuiper.data.source import Batch, Source, digest_of, probe_indices
from kuiper.errors import SpecError

log = logging.getLogger(__name__)

_PATH_LISTS = ("samples", "paths", "files", "filenames", "image_paths", "images", "_image_files", "_images")
_ALWAYS_READ = 1000  # samples; reading that many costs little more than checking a `targets` attribute


class TorchSource(Source):
    """A map-style Dataset. The key of a batch seeds torch, NumPy and `random` while its samples are read.

    Args:
        dataset: has `__len__` and `__getitem__`.
        collate: turns a list of samples into (inputs, targets).
        name: of the set, for messages.
    """

    def __init__(self, dataset: Any, collate: Callable[[list[Any]], Batch] | None = None, name: str = "train") -> None:
        self.dataset, self.collate, self.name = dataset, collate or Collator(), name
        self._unverified = False

    def __len__(self) -> int:
        return len(self.dataset)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        with seeded(key):
            inputs, targets = self.collate([self._sample(index) for index in indices.tolist()])
        if self._unverified and self.labels is not None and not _same_labels(targets, self.labels[indices]):
            self._unverified = False
            log.warning(
                "dataset: some %s samples have other labels than the Dataset's `targets` or `labels` attribute lists. "
                "Training and evaluation use the samples' labels; the partition used the attribute",
                self.name,
            )
        return inputs, targets

    def digest(self) -> str:
        digest = super().digest()
        if digest == super().digest():
            return digest
        log.warning(
            "dataset: reading the same %s samples twice gives different values, so this run is not reproducible. "
            "Let transforms draw from torch, numpy.random or random instead of a generator of their own",
            self.name,
        )
        return digest_of(len(self))

    def use_listed_labels(self) -> bool:
        """Take `labels` from the Dataset's attributes instead of reading all samples; return True on success.

        The attribute must agree with one sample of each class and 64 others. Every later batch is compared too.
        """
        if len(self) <= _ALWAYS_READ:
            return False
        with seeded(0):
            listed = per_sample(self.dataset, _listed_labels)
        if listed is None or listed.dtype.kind not in "iub" or listed.min() < 0:
            return False
        labels = torch.from_numpy(listed.astype(np.int64))
        firsts = np.unique(listed, return_index=True)[1][:_ALWAYS_READ]
        for index in np.union1d(firsts, probe_indices(len(self), 64)):
            if not _same_labels(self.take(index[None], int(index))[1], labels[index[None]]):
                return False
        self.labels, self._unverified = labels, True
        return True

    def _sample(self, index: int) -> Any:
        try:
            return self.dataset[index]
        except Exception as error:
            path = _path(self.dataset, index)
            raise SpecError(
                f"dataset: {self.name} sample {index}{f' ({path})' if path else ''} cannot be read: "
                f"{type(error).__name__}: {error}",
                "repair or remove the sample, or correct the Dataset's __getitem__",
            ) from error


def per_sample(dataset: Any, read: Callable[[Any], Any]) -> np.ndarray | None:
    """Return one value per sample (N,), looking through Subset and ConcatDataset; None if there are none.

    Args:
        read: returns the values that one Dataset lists, or None.
    """
    values = read(dataset)
    if values is not None:
        array = np.asarray(values)
        return array if array.shape == (len(dataset),) else None
    if isinstance(dataset, Subset):
        whole = per_sample(dataset.dataset, read)
        return None if whole is None else whole[np.asarray(dataset.indices, np.int64)]
    if isinstance(dataset, ConcatDataset):
        parts = [part for each in dataset.datasets if (part := per_sample(each, read)) is not None]
        return np.concatenate(parts) if len(parts) == len(dataset.datasets) else None
    return None


def _listed_labels(dataset: Any) -> np.ndarray | None:
    try:
        if isinstance(dataset, TensorDataset):
            return dataset.tensors[-1].numpy()
        for name in ("targets", "labels", "_labels"):
            if (found := getattr(dataset, name, None)) is not None:
                transform, labels = getattr(dataset, "target_transform", None), np.asarray(found)
                return labels if transform is None else np.array([int(transform(one)) for one in labels.tolist()])
    except Exception:  # the attribute means something else to this class; the caller reads the samples instead
        return None
    return None


def _same_labels(found: torch.Tensor, listed: torch.Tensor) -> bool:
    """Compare regardless of order, since a collate function may sort its batch."""
    return sorted(found.tolist()) == sorted(listed.tolist())


def _path(dataset: Any, index: int) -> str:
    """Return the file of a sample if the Dataset lists its files under a common name, else ''."""
    if isinstance(dataset, Subset):
        return _path(dataset.dataset, int(dataset.indices[index]))
    if isinstance(dataset, ConcatDataset):
        part = bisect_right(dataset.cumulative_sizes, index)
        return _path(dataset.datasets[part], index - [0, *dataset.cumulative_sizes][part])
    for name in _PATH_LISTS:
        entries = getattr(dataset, name, None)
        if isinstance(entries, list | tuple | np.ndarray) and len(entries) == len(dataset):
            entry = entries[index][0] if isinstance(entries[index], tuple | list) else entries[index]
            if isinstance(entry, str | PurePath):
                return str(entry)
    return ""
