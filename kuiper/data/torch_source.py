"""A source that reads a map-style torch Dataset, with its transforms."""

import logging
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import PurePath
from typing import Any, cast

import numpy as np
import torch
from torch.utils.data import ConcatDataset, Subset, TensorDataset

from kuiper.boundary.seeding import SampleSeeds, global_states, seeded
from kuiper.data.batch_reader import parts_of, read_batch
from kuiper.data.batch_transforms import Unsupported
from kuiper.data.collate import Collator
from kuiper.data.layout import layout_of
from kuiper.data.own_dataset import OwnDataset
from kuiper.data.sample_cache import CacheBudget, copy_of, read_all, require_fixed
from kuiper.data.source import Batch, Source, digest_of, probe_indices, tensors_in
from kuiper.errors import SpecError

log = logging.getLogger(__name__)

_PATH_LISTS = ("samples", "paths", "files", "filenames", "image_paths", "images", "_image_files", "_images")
_ALWAYS_READ = 1000  # samples; reading that many costs little more than checking a `targets` attribute
_COMPARED = 32  # samples of a batch on which two ways of reading are compared


class TorchSource(Source):
    """A map-style Dataset. The key of a batch seeds torch, NumPy and `random` while its samples are read.

    Args:
        dataset: has `__len__` and `__getitem__`.
        collate: turns a list of samples into (inputs, targets).
        name: of the set, for messages.

    Attributes:
        reading: how the samples are read, and why not faster; it continues the words "samples are read".
    """

    def __init__(self, dataset: Any, collate: Callable[[list[Any]], Batch] | None = None, name: str = "train") -> None:
        self.dataset, self.collate, self.name = dataset, collate or Collator(), name
        self._unverified = False
        self.reading = "one at a time"
        self._in_whole_batches = self._has_getitems = False
        self._cache: list[Any] | None = None
        self._seeds, self._may_draw = SampleSeeds(), False

    def __len__(self) -> int:
        return len(self.dataset)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        inputs, targets = self._read(indices, key)
        if self._unverified and self.labels is not None and not _same_labels(targets, self.labels[indices]):
            self._unverified = False
            log.warning(
                "dataset: some %s samples have other labels than the Dataset's `targets` or `labels` attribute lists. "
                "Training and evaluation use the samples' labels; the partition used the attribute",
                self.name,
            )
        return inputs, targets

    def take_unpadded(self, indices: np.ndarray, keys: np.ndarray) -> list[Batch]:
        """Return what `take` gives for each sample alone with its key: as one batch if possible, or else one each."""
        if not self._only_stacks or self._has_getitems:
            return [self.take(index[None], key) for index, key in zip(indices, keys.tolist(), strict=True)]
        if batch := self.take_fixed(indices):
            return [batch]
        samples = self._samples(indices, keys)
        return [self.collate(samples)] if _are_alike(samples) else [self.collate([each]) for each in samples]

    def take_fixed(self, indices: np.ndarray) -> Batch | None:
        """Return the samples if they can be read as a whole batch without a random draw, and None otherwise."""
        if self._in_whole_batches and not self._may_draw:
            with suppress(Unsupported):
                items, generator = read_batch(self.dataset, indices, 0)
                if generator is None:
                    return cast(Collator, self.collate).separate(items, len(indices))
            self._may_draw = True
        return None

    def lend_dataset(self, is_per_client: bool) -> None:
        """Let the user's functions get the Dataset itself. Call this after `choose_reading`."""
        probes = probe_indices(len(self), _COMPARED if self._in_whole_batches else 1)
        with seeded(0):
            samples = [self._sample(index) for index in probes.tolist()]
        are_known = self._in_whole_batches and all(list(map(type, each)) == [torch.Tensor, int] for each in samples)
        self._own_dataset = OwnDataset(self.dataset, is_per_client, has_known_images=are_known, example=samples[0])

    def _samples(self, indices: np.ndarray, keys: np.ndarray) -> list[Any]:
        if self._cache is None:
            return self._seeds.read(self._sample, indices.tolist(), keys.tolist())
        return [self._cache[index] for index in indices.tolist()]

    def choose_reading(self, budget: CacheBudget | None = None) -> None:
        """Choose the fastest way of reading that gives the Dataset's own batches.

        Args:
            budget: for a cache, if the user declares the samples free of randomness.

        Raises:
            SpecError: they are not.
        """
        obstacle = self._obstacle()
        self._in_whole_batches = not obstacle
        self._has_getitems = bool(obstacle) and self._getitems_works()
        way = "with __getitems__" if self._has_getitems else "one at a time"
        self.reading = f"{way}, because {obstacle}" if obstacle else "in whole batches"
        if budget is not None:
            require_fixed(self._sample, probe_indices(len(self)), self.name)
            if not obstacle:
                self.reading += ", which need no cache"
            elif cache := read_all(self._sample, len(self), self.name, budget):
                self._cache, self.reading = cache, "once, and cached"

    def through_dataset(self, indices: np.ndarray, key: int = 0) -> Batch:
        """Return the batch of `take` from the Dataset's `__getitem__` or `__getitems__`."""
        with seeded(key):
            if not self._has_getitems:
                return self.collate([self._sample(index) for index in indices.tolist()])
            try:
                samples = _getitems(self.dataset, indices.tolist())
            except Exception as error:
                for index in indices.tolist():  # raises the better error if one sample is at fault
                    self._sample(index)
                raise SpecError(
                    f"__getitems__ of the {self.name} set raised {type(error).__name__}: {error}",
                    "correct that method, or remove it",
                    key="dataset",
                ) from error
            if isinstance(self.collate, Collator) and self.collate.collate_fn:  # `samples` may be collated already
                return self.collate.separate(self.collate.collate_fn(samples), len(indices))
            return self.collate(samples)

    def _read(self, indices: np.ndarray, key: int) -> Batch:
        if self._in_whole_batches:
            with suppress(Unsupported):  # the user's code has changed the Dataset since the start
                return cast(Collator, self.collate).separate(read_batch(self.dataset, indices, key)[0], len(indices))
        if self._cache is None:
            return self.through_dataset(indices, key)
        samples = [self._cache[index] for index in indices.tolist()]
        if self._only_stacks:
            return self.collate(samples)
        with seeded(key):
            return self.collate(list(map(copy_of, samples)))

    @property
    def is_fast(self) -> bool:
        """True if samples are read in whole batches or from a cache."""
        return self._in_whole_batches or self._cache is not None

    @property
    def _only_stacks(self) -> bool:
        """True if collating runs none of the user's code, which may draw random numbers or change the samples."""
        return isinstance(self.collate, Collator) and self.collate.collate_fn is None

    def _obstacle(self) -> str:
        """Return the reason why whole batches cannot be read, or "" if some equal those of the Dataset."""
        every, probes = np.arange(len(self)), probe_indices(len(self), _COMPARED)
        try:
            of_each_part = np.array([rows[0] for _, _, rows in parts_of(self.dataset, every, every)])
            if not self._only_stacks:
                return "they have a collate_fn"
            batches = [probes[::-1], probes[:1], *np.array_split(of_each_part, -(-len(of_each_part) // _COMPARED))]
            same = all(self._same_in_one_piece(indices, key) for key, indices in enumerate(batches))
        except Unsupported as unknown:
            return str(unknown)
        except Exception as error:  # if the fault is the Dataset's, reading it by sample gives the proper error
            return f"a trial batch raised {type(error).__name__}"
        return "" if same else "a trial batch differs from the Dataset's own"

    def _same_in_one_piece(self, indices: np.ndarray, key: int) -> bool:
        """Compare both ways of reading in structure, bits, strides and the final state of the generators."""

        def seen(batch: Batch) -> tuple[Any, ...]:
            tensors = [(type(each), each.device, each.stride(), digest_of(each)) for each in tensors_in(batch)]
            return layout_of(batch), tensors, global_states()

        with seeded(key):
            items, generator = read_batch(self.dataset, indices, key)
            if generator is not None:
                torch.set_rng_state(generator.get_state())
            whole = seen(cast(Collator, self.collate).separate(items, len(indices)))
        with seeded(key):
            return whole == seen(self.collate([self.dataset[index] for index in indices.tolist()]))

    def _getitems_works(self) -> bool:
        """Return True if the Dataset has a `__getitems__` whose result can be collated."""
        if not _has_getitems(self.dataset):
            return False
        with seeded(0), suppress(Exception):
            samples = _getitems(self.dataset, [0] * 3)
            return not self._only_stacks or (isinstance(samples, list) and len(samples) == 3)
        return False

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
                f"{self.name} sample {index}{f' ({path})' if path else ''} cannot be read: "
                f"{type(error).__name__}: {error}",
                "repair or remove the sample, or correct the Dataset's __getitem__",
                key="dataset",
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


def _are_alike(values: Sequence[Any]) -> bool:
    """Return True if samples can be stacked without padding or a change of dtype."""
    first = values[0]
    if len(set(map(type, values))) > 1:
        return False
    if isinstance(first, torch.Tensor | np.ndarray):
        return len({(each.shape, each.dtype) for each in values}) == 1
    if not isinstance(first, Mapping | tuple | list):
        return True
    keys = first if isinstance(first, Mapping) else range(len(first))
    return len(set(map(len, values))) == 1 and all(_are_alike([each[key] for each in values]) for key in keys)


def _is_plain_subset(dataset: Any) -> bool:
    return all(getattr(type(dataset), name, None) is getattr(Subset, name) for name in ("__getitem__", "__getitems__"))


def _has_getitems(dataset: Any) -> bool:
    """Return True if a Dataset has `__getitems__`, and no subclass has replaced only `__getitem__`."""
    if _is_plain_subset(dataset):  # it passes the call on without this check
        return _has_getitems(dataset.dataset)
    for own in map(vars, type(dataset).__mro__):
        if "__getitem__" in own or "__getitems__" in own:
            return bool(own.get("__getitems__"))
    return False


def _getitems(dataset: Any, indices: list[int]) -> Any:
    # The class is looked at again, because `kuiper.data.class_numbers` replaces it for a moment.
    return dataset.__getitems__(indices) if _has_getitems(dataset) else [dataset[index] for index in indices]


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
