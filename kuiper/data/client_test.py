"""Test sets for clients that are made from the dataset's test set: the key `client_test`."""

from dataclasses import replace
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map
from torch.utils.data import ConcatDataset

from kuiper import random
from kuiper.data.class_labels import labels_of_test_set
from kuiper.data.dataset import Dataset
from kuiper.data.kept import derived
from kuiper.data.own_dataset import OwnDataset
from kuiper.data.source import Batch, Source, digest_of, probe_indices, shapes_in
from kuiper.errors import SpecError

_MIN_MATCHED = 20
_HOLD_OUT = "leave it out, and let `client_holdout: 0.25` hold out training samples"


def with_matched_tests(data: Dataset, shards: list[np.ndarray], seed: int) -> Dataset:
    """Give each node test samples in the class proportions of its training samples.

    A node's share of the test set is its share of the training samples, but at least 20 samples. A test sample is
    used again only when its class is used up. Classes that the test set lacks are left out.

    Raises:
        SpecError: the targets are not classes, or no node has a class of the test set.
    """
    labels = labels_of_test_set(data)
    if data.train.labels is None or labels is None:
        raise SpecError("is matched, and the targets of this dataset are not classes", _HOLD_OUT, key="client_test")
    train, test = data.train.labels.cpu().numpy(), labels.cpu().numpy()
    is_tested, ratio = np.isin(train, test), len(test) / sum(map(len, shards))
    offsets, wanted = random.uniforms(seed, "matched classes", np.arange(len(shards))), []
    for shard, offset in zip(shards, offsets, strict=True):
        own = np.sort(train[shard][is_tested[shard]])
        count = max(_MIN_MATCHED, round(ratio * len(own))) if len(own) else 0
        wanted.append(own[((np.arange(count) + offset) / count * len(own)).astype(np.int64)])
    classes = np.concatenate(wanted)
    if not len(classes):
        raise SpecError("is matched, and no client has a class of the test set", _HOLD_OUT, key="client_test")
    shuffled, chosen = random.numpy_generator(seed, "matched samples").permutation(len(test)), np.empty_like(classes)
    for label in np.unique(classes):
        places = np.flatnonzero(classes == label)
        chosen[places] = np.resize(shuffled[test[shuffled] == label], len(places))
    return replace(data, _test_shards=np.split(chosen, np.cumsum([len(each) for each in wanted])[:-1]))


def pooled(data: Dataset, by_client: bool) -> Dataset:
    """Append the test samples to the training set. `tested_on_held_out` must replace the test set before any score.

    Args:
        by_client: the partition uses the dataset's own clients.

    Raises:
        SpecError: the two sets cannot be joined.
    """
    if obstacle := _obstacle(data, by_client):
        raise SpecError(f"is pooled, and {obstacle}", _HOLD_OUT, key="client_test")
    y = _cat(data.train_y, data.test_y if data.in_memory else labels_of_test_set(data))
    x = _cat(data.train_x, data.test_x) if data.in_memory else _Joined(data.train, data.test, y)
    return replace(
        data,
        train_x=x,
        train_y=y,
        train_clients=_cat(data.train_clients, data.test_clients),
        train_names=None if data.train_names is None else np.append(data.train_names, [""] * len(data.test)),
        test_clients=None,
        _train_as_test=data._train_as_test and _Joined(data._train_as_test, data.test, y),
        _train_order=None
        if data._train_order is None
        else np.append(data._train_order, len(data.train) + np.arange(len(data.test))),
    )


def tested_on_held_out(data: Dataset) -> Dataset:
    """Make the samples that the nodes hold out the test set."""
    assert data.held_out is not None
    test = data.train_as_test.subset(np.unique(np.concatenate(data.held_out)))
    x, y = test.take(np.arange(len(test))) if data.in_memory else (test, test.labels)
    return replace(data, test_x=x, test_y=y)


def _obstacle(data: Dataset, by_client: bool) -> str:
    """Return the reason why training and test samples cannot be joined, or ""."""
    if len(data.train) == len(data.test) and data.train.digest() == data.test.digest():
        return "the test set is the training set"
    if by_client and data.test_clients is None:
        return "the test samples belong to no clients"
    if by_client and data._train_holders is not None:
        return "the groups share samples"
    if data.masked:
        return "the test samples have fixed masks"
    if data.train_weights is not None:
        return "the test samples have no weights for the WeightedRandomSampler"
    probes = [part.take(index[None]) for part in (data.train, data.test) for index in probe_indices(len(part))]
    if len(set(map(shapes_in, probes))) > 1 or not all(map(torch.is_tensor, tree_leaves(probes))):
        return "the samples are not tensors of one shape"
    return ""


@derived
def _cat(first: Tensor | None, second: Tensor | None) -> Any:
    return None if first is None or second is None else torch.cat([first, second])


class _Joined(Source):
    """The samples of one source, followed by those of another. Each keeps its own transforms."""

    def __init__(self, first: Source, second: Source, labels: Tensor | None) -> None:
        self.first, self.second, self.labels = first, second, labels
        self.independent = first.independent and second.independent
        self.threaded = first.threaded and second.threaded
        if first._own_dataset and second._own_dataset:
            one, other = first._own_dataset, second._own_dataset
            are_known = one.has_known_images and other.has_known_images
            both = ConcatDataset[Any]([one.dataset, other.dataset])
            self._own_dataset = OwnDataset(both, has_known_images=are_known, example=one.example)

    def __len__(self) -> int:
        return len(self.first) + len(self.second)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        in_second = indices >= len(self.first)
        requests = (self.first, indices[~in_second], key), (self.second, indices[in_second] - len(self.first), key ^ 1)
        batches = [source.take(own, own_key) for source, own, own_key in requests if len(own)]
        order = np.argsort(np.argsort(in_second, kind="stable"))
        return tree_map(lambda *parts: torch.cat(parts)[order], *batches)

    def digest(self) -> str:
        return digest_of(self.first.digest(), self.second.digest())
