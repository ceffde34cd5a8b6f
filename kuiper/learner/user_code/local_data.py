"""A node's training set as a map-style Dataset, which the user's functions get as `local_data`."""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper import random
from kuiper.data.source import Batch, cloned, tensors_in
from kuiper.data.whole_batch import whole_batch
from kuiper.learner.batches import Batches


class LocalData(torch.utils.data.Dataset[Any]):
    """Samples with the structure of the function's batches, on the model's device.

    Args:
        read: returns the samples at some positions.
    """

    def __init__(self, read: Callable[[Sequence[int]], list[Any]], length: int) -> None:
        self._read, self._length = read, length

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, index: Any) -> Any:
        return self.__getitems__([index])[0]

    def __getitems__(self, indices: Sequence[Any]) -> list[Any]:
        positions = range(self._length)  # It raises IndexError, which ends a `for` loop over this set.
        return self._read([positions[operator.index(index)] for index in indices])


def of_node(batches: Batches, node: int, step: int) -> LocalData:
    """Return a node's samples as it trains on them in a step: with random transforms, and after attacks on data."""
    shard, reads = batches.samples[batches.starts[node] :][: batches.sizes[node]], count()
    poisoning = batches.poisoning
    is_poisoned = np.zeros(len(shard), bool)
    if poisoning is not None and node in poisoning.triggers and step in poisoning.steps:
        is_poisoned = (
            random.uniforms(batches.seed, "poisoned samples", node, np.arange(len(shard))) < poisoning.fraction
        )

    def read(positions: Sequence[int]) -> list[Any]:
        if len(positions) > 1 and (is_poisoned.any() or not batches.data.train.independent):  # no padding
            return [sample for position in positions for sample in read([position])]
        key = int(random.keys(batches.seed, f"local data {step}", node, next(reads)))
        batch = batches.at(node, shard[list(positions)], key)
        if poisoning is not None and is_poisoned[positions[0]]:
            batch = poisoning.poisoned(node, *batch)
        return _samples(batch, range(len(positions)))

    return LocalData(read, len(shard))


def of_batch(batch: Batch) -> LocalData:
    """Return the samples of one batch. They stand for a node's in calls that belong to no node, such as trials."""
    return LocalData(partial(_copies, cloned(batch)), len(tensors_in(batch)[0]))


def _copies(batch: Batch, rows: Sequence[int]) -> list[Any]:
    return _samples(cloned(batch), rows)


def _samples(batch: Batch, rows: Sequence[int]) -> list[Any]:
    whole = whole_batch(*batch)
    return [_row(whole, row) for row in rows]


def _row(value: Any, row: int) -> Any:
    """Undo the default collation for one sample. A list of texts or numbers has one entry per sample."""
    if isinstance(value, Mapping):
        return {key: _row(each, row) for key, each in value.items()}
    if isinstance(value, tuple | list) and all(isinstance(each, Tensor | Mapping | tuple | list) for each in value):
        return getattr(type(value), "_make", tuple)(_row(each, row) for each in value)
    return value[row] if isinstance(value, tuple | list) or getattr(value, "ndim", None) else value
