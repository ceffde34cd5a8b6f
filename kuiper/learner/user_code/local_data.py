"""A node's training set as a map-style Dataset, which the user's functions get as `local_data`."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper import random
from kuiper.data import Dataset
from kuiper.data.masking import hide
from kuiper.data.silos import ClientData
from kuiper.data.source import Batch, cloned, tensors_in, to_device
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


def stand_in(data: Dataset, nodes: int, example: Batch, device: str) -> LocalData:
    """Return as many random training samples as an average node has, for calls that belong to no node, such as trials.

    Where clients keep their data, they are repeats of the synthetic batch `example`.
    """
    trainable, example = data.trainable, cloned(example)
    chosen = trainable[random.permutation(0, "trial data", 0, 0, len(trainable))[: math.ceil(len(trainable) / nodes)]]

    def read(positions: Sequence[int]) -> list[Any]:
        if isinstance(data, ClientData):
            size = len(tensors_in(example)[0])
            return _samples(to_device(cloned(example), device), [position % size for position in positions])
        if len(positions) > 1 and not data.train.independent:  # no padding
            return [sample for position in positions for sample in read([position])]
        batch = data.train.take(chosen[list(positions)])
        batch = hide(*batch, data.masked, data.vocabulary, 0, 0, 0) if data.masked else batch
        return _samples(to_device(batch, device), range(len(positions)))

    return LocalData(read, len(chosen))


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
