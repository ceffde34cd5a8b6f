"""A node's training set as a map-style Dataset, which the user's functions get as `local_data`."""

import math
import operator
import pickle
import sys
import traceback
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from copy import deepcopy
from dataclasses import dataclass
from functools import cache, cached_property, partial
from itertools import chain, islice
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils.data import ConcatDataset

from kuiper import random
from kuiper._base.scoped import pushed
from kuiper.data import Dataset
from kuiper.data.label_noise import NoisyShard
from kuiper.data.silos import ClientData
from kuiper.data.single_samples import keeps_tensor_labels, stacked_samples, with_int_label
from kuiper.data.source import Batch, Source, cloned, probe_indices, tensors_in, to_device
from kuiper.data.torch_source import TorchSource
from kuiper.data.whole_batch import whole_batch
from kuiper.errors import JobFailed, SpecError
from kuiper.learner.batches import Augmentation, Batches
from kuiper.learner.user_code import dataset_edits

_FETCHERS = "torch.utils.data._utils.fetch"
_DEEPEST_READ = 12  # frames from a DataLoader, through the user's wrappers
_LABELS, TRANSFORMS = ("targets", "labels"), ("transform", "target_transform")
MAYBE_EDITED: set[Any] = set()
"""The sets whose method `edited` is called at the end of the current call."""
_POSITIONS: list[dict[int, tuple[_Reader, int]]] = []
_LIMITS: list[int] = []
_SINGLE_READS: dict[object, int] = {}
_STACKED: dict[object, Any] = {}
"""The shards that the current call reads one sample at a time."""
_SAMPLES_PER_READ = 64
"""About so many samples of a batch cost as much as a single read."""
ON_READ: list[Callable[[int, int], None]] = []
"""Functions that get the number of samples of each read, and the length of their set."""


class LocalData(torch.utils.data.Dataset[Any]):
    """Samples with the structure of the function's batches. They are on the CPU, as those of torchvision are.

    Args:
        read: returns the samples at some positions.
        labels: returns the classes of all samples; None if their targets are not classes.
        origin: the arguments of `of_node`, if that has made it.
    """

    def __init__(
        self,
        read: Callable[[Sequence[int]], list[Any]],
        length: int,
        labels: Callable[[], Any] | None = None,
        origin: tuple[Batches, int, int] | None = None,
    ) -> None:
        self._origin = origin and (weakref.ref(origin[0]), int(origin[1]), int(origin[2]))
        self._read, self._length = read, length
        self._labels, self.was_read = labels, False

    @cached_property
    def targets(self) -> Any:
        """The class of each sample, on the CPU."""
        if self._labels is None:
            raise AttributeError("`targets` needs one class per sample; read the targets from the samples instead")
        MAYBE_EDITED.add(self)
        return self._labels()

    def __setattr__(self, name: str, value: Any) -> None:
        if name in _LABELS + TRANSFORMS:
            MAYBE_EDITED.add(self)
        super().__setattr__(name, value)

    def position(self, batches: Batches | None) -> tuple[int, int, int] | None:
        """Return the other arguments with which `of_node` continues this set from some batches; None if it cannot."""
        has_additions = any(not name.startswith("_") for name in vars(self).keys() - {"was_read", "targets"})
        if has_additions or not (self._origin and self._origin[0]() is batches and isinstance(self._read, _Reader)):
            return None
        return *self._origin[1:], self._read.reads

    def edited(self) -> list[str]:
        own = {name: value for name, value in vars(self).items() if value is not None}
        edited = [name for name in TRANSFORMS if name in own]
        for name in own.keys() & _LABELS:
            if self._labels and torch.as_tensor(own[name]).tolist() != torch.as_tensor(self._labels()).tolist():
                edited.append(name)
        if self._labels:  # An attack may start or end before the next call.
            vars(self).pop("targets", None)
        return edited

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return self.__getitems__(range(self._length)[index])
        reader = self._read
        if type(reader) is not _Reader or not reader.is_unchanged or reader.one_by_one:
            return self.__getitems__([index])[0]
        if not self.was_read:
            self.was_read = True
        position = range(self._length)[operator.index(index)]
        for count in ON_READ:
            count(1, self._length)
        return reader.single(position)

    def __getitems__(self, indices: Sequence[Any]) -> list[Any]:
        self.was_read = True
        positions = range(self._length)  # It raises IndexError, which ends a `for` loop over this set.
        if not (chosen := [positions[operator.index(index)] for index in indices]):
            return []
        for count in ON_READ:
            count(len(chosen), self._length)
        return self._read(chosen)

    def __deepcopy__(self, memo: Any) -> LocalData:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        """Give a DataLoader's worker the reader or, if that cannot be pickled, the samples of one pass.

        They travel as bytes, since multiprocessing would move the job's tensors into shared memory.
        """
        with suppress(pickle.PicklingError, AttributeError, TypeError):
            return _unpickled, (pickle.dumps((self._read, self._labels() if self._labels else None)), self._length)
        return pickle.loads, (pickle.dumps(cloned(self._read(range(self._length)))),)


def reading_loop() -> tuple[Any, int]:
    """During a read, return an object that lives as long as the loop over its DataLoader, and the size of the batch.

    Without a DataLoader, that is None and 0.
    """
    for frame, _ in islice(traceback.walk_stack(sys._getframe()), _DEEPEST_READ):
        if frame.f_globals.get("__name__") == _FETCHERS and frame.f_code.co_name == "fetch":
            variables = frame.f_locals
            return variables["self"], operator.length_hint(variables.get("possibly_batched_index"), 1)
    return None, 0


def _unpickled(pickled: bytes, length: int) -> LocalData:
    reader, labels = pickle.loads(pickled)
    return LocalData(reader, length, None if labels is None else partial(deepcopy, labels))


@contextmanager
def rewinding() -> Iterator[None]:
    """Undo the reads of a block, so that a set that a node has kept continues with the same random transforms."""
    _POSITIONS.append({})
    try:
        yield
    finally:
        for reader, reads in _POSITIONS.pop().values():
            reader.reads, reader.next_keys = reads, ()


def at_most(samples: int) -> AbstractContextManager[int]:
    """Limit the length of the sets that are made in a block, which is for trial calls."""
    return pushed(_LIMITS, samples)


def limit() -> int:
    """Return the length that `at_most` allows."""
    return min(_LIMITS, default=sys.maxsize)


def read_at_once(shard: object, length: int, read: Callable[[], Any]) -> Any:
    """Count a single read of a shard. Once those of a call have cost as much as `read`, return its cached result."""
    count = _SINGLE_READS[shard] = _SINGLE_READS.get(shard, 0) + 1
    if count == 1 + length // _SAMPLES_PER_READ:
        _STACKED[shard] = read()
    return _STACKED.get(shard)


def end_call() -> list[str]:
    """Free the samples cached for a call. Return the labels and transforms that it has edited without effect."""
    _SINGLE_READS.clear()
    _STACKED.clear()
    touched = list(MAYBE_EDITED)
    MAYBE_EDITED.clear()
    return [name for data in touched for name in data.edited()]


def refuse_edits(names: Sequence[str]) -> None:
    dataset_edits.refuse_changes()
    if names:
        remedy = "change each batch instead, or wrap the dataset in one of your own"
        raise JobFailed(f"a call changes `{names[0]}` of a node's dataset, which its samples ignore", remedy)


@dataclass(eq=False)
class _Reader:
    """Reads the samples of a shard without padding. Each read has a new key for its random transforms.

    Attributes:
        keys: returns the keys for the numbers of some reads.
        change: applies augmentation and attacks to a batch, given its key and the position of its first sample.
        one_by_one: True if `change` needs batches of one sample.
        is_unchanged: True if `change` does nothing.
        example: a sample of the user's Dataset, whose types the samples get; None without `own_samples`.
        poisons: returns True while a backdoor changes some samples, which also needs batches of one sample.
    """

    source: Source
    shard: np.ndarray
    keys: Callable[[np.ndarray], np.ndarray]
    change: Callable[[Batch, int, int], Batch]
    one_by_one: bool = False
    is_unchanged: bool = False
    reads: int = 0
    next_keys: Any = ()
    example: Any = None
    poisons: Callable[[], bool] = bool

    def __post_init__(self) -> None:
        self._keeps_tensors = keeps_tensor_labels(self.source)

    def __call__(self, positions: Sequence[int]) -> list[Any]:
        source, indices = self.source, self.shard[list(positions)]
        one_by_one = self.one_by_one or self.poisons()
        count = 1 if source.independent and not one_by_one else len(indices)
        keys = self._take_keys(count)
        if isinstance(source, TorchSource) and not one_by_one:
            batches = source.take_unpadded(indices, keys)
        else:
            batches = list(map(source.take, indices.reshape(count, -1), keys.tolist()))
        moved = ((to_device(inputs, "cpu"), to_device(targets, "cpu")) for inputs, targets in batches)
        changed = map(self.change, moved, keys.tolist(), positions)
        split = (uncollated(whole_batch(*batch), len(indices) // len(batches)) for batch in changed)
        samples = list(chain.from_iterable(split))
        if self.example is not None:
            return [_in_types_of(self.example, each) for each in samples]
        return samples if self._keeps_tensors else list(map(with_int_label, samples))

    def single(self, position: int) -> Any:
        """Return `self([position])[0]` at a lower cost, for a reader that changes nothing."""
        if stacked := read_at_once(self, len(self.shard), lambda: stacked_samples(self.source, self.shard)):
            self._advance(1)
            self.next_keys = ()
            sample = tuple([torch.select_copy(each, 0, position) for each in stacked])
            return sample if self._keeps_tensors else with_int_label(sample)
        return self([position])[0]

    def _take_keys(self, count: int) -> np.ndarray:
        if len(self.next_keys) < count:  # Hundreds take hardly longer than one.
            self.next_keys = self.keys(np.arange(self.reads, self.reads + count + 512))
        keys, self.next_keys = self.next_keys[:count], self.next_keys[count:]
        self._advance(count)
        if worker := torch.utils.data.get_worker_info():  # In each epoch, every worker counts from the same number.
            keys = random.keys(worker.seed, "loader worker", keys)
        return keys

    def _advance(self, count: int) -> None:
        for noted in _POSITIONS:
            noted.setdefault(id(self), (self, self.reads))
        self.reads += count


def of_node(batches: Batches, node: int, step: int, reads: int = 0) -> LocalData:
    """Return a node's samples as it trains on them in a step: with random transforms, and after attacks on data."""
    data, poisoning, adversary = batches.data.on_host, batches.poisoning, batches.adversary
    kept = probe_indices(int(batches.sizes[node]), min(_LIMITS)) if _LIMITS else slice(None)
    indices = batches.shard(node)[kept]
    source, shard = data.train.unwrapped(indices)
    is_chosen, call_step = np.zeros(len(shard), bool), batches.call_step.cell()
    if poisoning is not None and node in poisoning.triggers:
        is_chosen = random.uniforms(batches.seed, "poisoned samples", node, np.arange(len(shard))) < poisoning.fraction

    def poisons() -> bool:  # The node may keep this set, and read it in a later step.
        return poisoning is not None and int(call_step[0] or step) in poisoning.steps

    def attacked(batch: Batch, key: int, position: int) -> Batch:
        batch = batches.as_seen(node, batch, key)
        return poisoning.poisoned(node, *batch) if poisoning and is_chosen[position] and poisons() else batch

    def labels() -> Any:
        found = _labels(batches, node).cpu().numpy()[kept]
        found = np.where(is_chosen & poisons(), poisoning.target, found) if poisoning else found
        return found if isinstance(data, ClientData) else like_targets(source, found)  # as in the trial calls

    is_attacked = adversary.acts_on in ("labels", "inputs", "samples") and node in adversary.byzantine
    change = attacked if is_attacked else partial(_augmented, Augmentation.of(data, batches.seed), node)
    draws_in_change = data.augment or data.masked or (is_attacked and adversary.acts_on == "inputs")
    one_by_one = bool(draws_in_change and not source.independent)
    keys = partial(random.keys, batches.seed, f"local data {step}", node)
    is_unchanged = not (is_attacked or draws_in_change)
    reader = _Reader(source, shard, keys, change, one_by_one, is_unchanged, reads)
    if own := source._own_dataset:
        reader.example, reader.is_unchanged = own.example, False
    if is_chosen.any():
        reader.poisons = poisons
    if batches.noise and batches.label_noise.get(node):
        reader.source, reader.shard = NoisyShard(data.train, indices, batches.noise, node), np.arange(len(shard))
    return LocalData(reader, len(shard), None if data.train.labels is None else labels, (batches, node, step))


def stand_ins(data: Dataset, nodes: int, example: Batch) -> Callable[[], LocalData]:
    """Return a function that gives the `local_data` of calls that belong to no node, such as trials.

    These are random training samples, as many as an equal share of the set has, unless `at_most` allows fewer. Where
    clients keep their data, they are repeats of the synthetic batch `example`.
    """
    of_length = cache(partial(_stand_in, data, example))
    share = cache(lambda: math.ceil(len(data.trainable) / nodes))
    return lambda: of_length(min([share(), *_LIMITS]))


def _stand_in(data: Dataset, example: Batch, length: int) -> LocalData:
    data, trainable = data.on_host, data.trainable
    chosen = trainable[random.permutation(0, "trial data", 0, 0, len(trainable))[:length]]

    def repeats(positions: Sequence[int]) -> list[Any]:
        samples = uncollated(whole_batch(*to_device(cloned(example), "cpu")), len(tensors_in(example)[0]))
        return [samples[position % len(samples)] for position in positions]

    def labels() -> Any:
        if isinstance(data, ClientData):
            return np.resize(example[1].cpu().numpy(), len(chosen))
        return like_targets(data.train.unwrapped(chosen)[0], data.labels.cpu().numpy()[chosen])

    masking = partial(_augmented, Augmentation.of(data, 0)._replace(names=()), 0)
    is_private = isinstance(data, ClientData)
    reader = partial(_Reader, keys=np.zeros_like, change=masking, is_unchanged=not data.masked)
    read = repeats if is_private else reader(*data.train.unwrapped(chosen))
    return LocalData(read, len(chosen), None if data.train.labels is None else labels)


def like_targets(dataset: Any, labels: np.ndarray) -> Any:
    """Return labels in the type of the user's `targets`, since `set` and `==` treat lists and tensors differently."""
    while not hasattr(dataset, "targets") and (hasattr(dataset, "dataset") or isinstance(dataset, ConcatDataset)):
        dataset = dataset.datasets[0] if isinstance(dataset, ConcatDataset) else dataset.dataset
    own = getattr(dataset, "targets", None)
    return torch.from_numpy(labels) if isinstance(own, Tensor) else labels.tolist() if isinstance(own, list) else labels


def _in_types_of(example: Any, value: Any) -> Any:
    """Convert the tensors of a sample back to the types that a Dataset's own sample has, on the CPU."""
    if isinstance(value, Mapping) and isinstance(example, Mapping):
        return {key: _in_types_of(example.get(key), each) for key, each in value.items()}
    if type(value) is tuple and isinstance(example, tuple | list) and len(value) == len(example):
        return tuple(map(_in_types_of, example, value))
    if not isinstance(value, Tensor):
        return value
    if isinstance(example, np.ndarray):
        return value.cpu().numpy().astype(example.dtype)
    if isinstance(example, int | float | np.generic) and not value.ndim:
        return type(example)(value.item())
    return value.tolist() if isinstance(example, list) else value.cpu()


def _augmented(augmentation: Augmentation, node: int, batch: Batch, key: int, position: int) -> Batch:
    """Do `Batches.as_seen` for an honest node, with arguments that can be pickled."""
    return augmentation.apply(*batch, node, key >> 33)


def label_counts(batches: Batches, node: int) -> torch.Tensor:
    """Return a node's number of samples per class, after an attack on its labels."""
    data = batches.data
    if data.train.labels is None:
        raise SpecError(
            "the function takes `label_counts`, and the targets of this dataset are not classes",
            "remove that argument, or give each sample one integer label",
            key="dataset",
        )
    labels = _labels(batches, node)
    return labels[labels >= 0].bincount(minlength=data.classes)


def _labels(batches: Batches, node: int) -> Tensor:
    shard, labels = batches.shard(node), batches.data.labels
    labels = labels[torch.from_numpy(shard).to(labels.device)]
    if batches.noise:
        labels = batches.noise.apply(node, shard, labels)
    return batches._attack_labels(np.array([node]), labels[None])[0]


def uncollated(value: Any, count: int) -> Sequence[Any]:
    """Undo the default collation of `count` samples. A list of texts or numbers has one entry per sample."""
    if isinstance(value, Mapping):
        columns = {key: uncollated(each, count) for key, each in value.items()}
        return [{key: each[row] for key, each in columns.items()} for row in range(count)]
    if isinstance(value, tuple | list) and all(isinstance(each, Tensor | Mapping | tuple | list) for each in value):
        rows = zip(*(uncollated(each, count) for each in value), strict=False) if value else [()] * count
        return list(map(getattr(type(value), "_make", tuple), rows))
    return list(value)[:count] if isinstance(value, tuple | list) or getattr(value, "ndim", None) else [value] * count
