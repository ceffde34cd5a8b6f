"""Wrong training labels at some clients: the key `label_noise`."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper import random
from kuiper._base.memory.transfer import upload
from kuiper.data.dataset import Dataset
from kuiper.data.silos import ClientData
from kuiper.data.source import Batch, Source, probe_indices
from kuiper.errors import SpecError


class LabelNoise:
    """Replaces labels as nodes read them. The dataset stays clean for scores, root data and nodes that share a sample.

    Each sample has a random rank and a random shift to another class. A noisy node shifts its lowest-ranked samples.

    Attributes:
        shares: the share of replaced labels at each noisy node, by node id.
    """

    def __init__(self, settings: Mapping[str, Any], data: Dataset, shards: Sequence[np.ndarray], seed: int) -> None:
        _require_classes(data)
        samples, self._classes = np.arange(len(data.train)), max(2, data.classes)
        self._ranks = random.uniforms(seed, "noisy samples", samples)
        self._shifts = 1 + (random.uniforms(seed, "noisy labels", samples) * (self._classes - 1)).astype(np.int64)
        self._limits = np.zeros(len(shards))
        self.shares: dict[int, float] = {}
        for node, rate in _rates(settings, len(shards), seed).items():
            ranks = np.sort(self._ranks[shards[node]])
            count = math.floor(round(rate * len(ranks), 6))
            self._limits[node] = ranks[count] if count < len(ranks) else 1.0
            self.shares[node] = float((ranks < self._limits[node]).mean())

    def apply(self, nodes: int | np.ndarray, indices: np.ndarray, labels: Tensor) -> Tensor:
        """Return the labels that one node has for samples (b,), or that nodes (k,) have for samples (k, b)."""
        shifts = np.where(self._ranks[indices] < self._limits[nodes, None], self._shifts[indices], 0)
        shifted = labels + upload(torch.from_numpy(shifts), labels.device).reshape(labels.shape)
        return (shifted % self._classes).to(labels.dtype)


class NoisyShard(Source):
    """The samples at the indices `shard` of a training set, with the labels that one node has for them."""

    def __init__(self, train: Source, shard: np.ndarray, noise: LabelNoise, node: int) -> None:
        self._source, self._indices = train.unwrapped(shard)
        self._shard, self._noise, self._node = shard, noise, node
        self.independent = self._source.independent

    def __len__(self) -> int:
        return len(self._shard)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        inputs, labels = self._source.take(self._indices[indices], key)
        return inputs, self._noise.apply(self._node, self._shard[indices], labels)


def _rates(settings: Mapping[str, Any], nodes: int, seed: int) -> dict[int, float]:
    """Return the rate of each noisy node."""
    clients, rate = settings.get("clients", 1), settings["rate"]
    if not isinstance(clients, list):
        clients = random.chosen(seed, "noisy clients", nodes, round(clients * nodes))
    if isinstance(rate, Mapping):
        return {node: random.numpy_generator(seed, "noise rate", node).beta(*rate["beta"]) for node in clients}
    return dict(zip(clients, rate, strict=True)) if isinstance(rate, list) else dict.fromkeys(clients, rate)


def _require_classes(data: Dataset) -> None:
    """Raise SpecError unless a batch has the class numbers of its samples, in their order."""
    for own in data.silos.hosted.values() if isinstance(data, ClientData) else [data]:
        labels, probes = own.train.labels, probe_indices(len(own.train))
        if labels is None or labels.min() < 0:
            remedy = "give each sample one class number from 0, or leave the key out"
            raise SpecError("replaces classes, and the targets are not classes", remedy, key="label_noise")
        _, targets = own.train.take(probes)
        if targets.flatten().tolist() != labels[probes].tolist():
            raise SpecError(
                "needs batches with one class number per sample, in the order of the samples",
                "sort, mix or smooth a batch in a `train_step`, and not in the Dataset or its collate_fn",
                key="label_noise",
            )
