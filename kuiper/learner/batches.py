"""Batches of the nodes: indices into tensors that are already in memory.

Letters: k nodes of a block, b samples of a batch.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import torch

from kuiper import random
from kuiper.attacks.adversary import Adversary
from kuiper.data import Dataset
from kuiper.data.augment import augment
from kuiper.data.masking import hide

_INDICES = 1 << 20  # drawn at once
_VALUES = 1 << 17  # of inputs copied at once: they are still in the cache when they are used

Batch = tuple[torch.Tensor, torch.Tensor]


class Batches:
    """Batches keyed by (seed, node, batch number): equal keys give equal samples and augmentation.

    A node goes through its shard in a new random order each epoch; a batch that reaches the end of an
    epoch continues in the next, so that all batches have the same size and no sample is left out.
    Nodes are handled as arrays: dozens cost as much as one.

    Args:
        shards: for each node 0..n-1 the indices of its training samples.

    Attributes:
        samples: (N,) int64, indices of the training samples of node 0, then of node 1, and so on.
        starts, sizes: (n,) int64, of each node's part of `samples`.
    """

    def __init__(
        self, data: Dataset, shards: list[np.ndarray], batch_size: int, seed: int, adversary: Adversary
    ) -> None:
        self.data = data
        self.batch_size = batch_size
        self.seed = seed
        self.adversary = adversary
        self.sizes = np.array([len(shard) for shard in shards])
        self.starts = np.cumsum(self.sizes) - self.sizes
        self.samples = np.concatenate(shards)
        self._orders = np.empty_like(self.samples)  # each shard in the order of its epoch
        self._epochs = np.full(len(shards), -1)  # that `_orders` holds of each node

    def owners(self, clients: np.ndarray) -> np.ndarray | None:
        """Return the client (n,) that each node is; None where a node has samples of several.

        Args:
            clients: (N,) int64 of each training sample.
        """
        held = clients[self.samples]
        first = held[self.starts]
        return first if (held == np.repeat(first, self.sizes)).all() else None

    def stacked(self, nodes: np.ndarray, number: int) -> Batch:
        """Return inputs (k, b, ...) and targets (k, b, ...) of each node's batch; numbers begin at 1."""
        index = self._on_device(self.indices(nodes, number))
        x = self.data.train_x.index_select(0, index.flatten()).unflatten(0, index.shape)
        if self.data.augment:
            x = augment(x, self.data.augment, self.seed, nodes, number)
        y = self._labels(nodes, index)
        if self.data.masked:
            x, y = hide(x, y, self.data.masked, self.data.vocabulary, self.seed, nodes, number)
        return self.adversary.inputs(nodes, x, number), y

    def walks(self, nodes: np.ndarray, numbers: range) -> Iterator[Iterator[Batch]]:
        """Iterate over nodes, and for each over its batches of consecutive numbers: inputs and targets (b, ...)."""
        at_once = max(1, _INDICES // (len(numbers) * self.batch_size))
        for start in range(0, len(nodes), at_once):
            block = nodes[start : start + at_once]
            index = self._on_device(self.indices(block, numbers[0], len(numbers)))
            labels = self._labels(block, index)
            for row, node in enumerate(block.tolist()):
                yield self._walk(node, numbers, index[row], labels[row])

    def _walk(self, node: int, numbers: range, index: torch.Tensor, labels: torch.Tensor) -> Iterator[Batch]:
        """Iterate over the batches of a node; samples are copied for many batches at once, which is cheaper."""
        size, inputs = self.batch_size, self.data.train_x
        at_once = max(1, _VALUES // (size * inputs[0].numel()))
        for start in range(0, len(numbers), at_once):
            part = numbers[start : start + at_once]
            here = slice(start * size, (start + len(part)) * size)
            x = inputs.index_select(0, index[here]).unflatten(0, (len(part), size))
            y = labels[here].unflatten(0, (len(part), size))
            for number, x_b, y_b in zip(part, x.unbind(), y.unbind(), strict=True):
                if self.data.augment:
                    x_b = augment(x_b, self.data.augment, self.seed, node, number)
                if self.data.masked:
                    x_b, y_b = hide(x_b, y_b, self.data.masked, self.data.vocabulary, self.seed, node, number)
                if self.adversary.acts_on == "inputs":
                    x_b = self.adversary.inputs(np.array([node]), x_b[None], number)[0]
                yield x_b, y_b

    def indices(self, nodes: np.ndarray, number: int, count: int = 1) -> np.ndarray:
        """Return indices (k, count b) int64 into the training set, of `count` batches from `number` on."""
        wanted = np.arange((number - 1) * self.batch_size, (number - 1 + count) * self.batch_size)
        epochs, positions = np.divmod(wanted, self.sizes[nodes, None])
        positions += self.starts[nodes, None]
        first, last = epochs[:, 0], epochs[:, -1]
        index = np.empty_like(positions)
        for later in range((last - first).max(initial=0) + 1):
            there = first + later <= last
            self._shuffle(nodes[there], first[there] + later)
            now = epochs == first[:, None] + later
            index[now] = self._orders[positions[now]]
        return index

    def _shuffle(self, nodes: np.ndarray, epochs: np.ndarray) -> None:
        """Draw the orders of the given epochs, one per node; shards of similar size are drawn as one matrix."""
        stale = self._epochs[nodes] != epochs
        nodes, epochs = nodes[stale], epochs[stale]
        _, octaves = np.frexp(self.sizes[nodes])
        for octave in np.unique(octaves).tolist():
            similar, at_once = np.flatnonzero(octaves == octave), max(1, _INDICES >> octave)
            for start in range(0, len(similar), at_once):
                part = similar[start : start + at_once]
                sizes, starts = self.sizes[nodes[part]], self.starts[nodes[part], None]
                order = random.permutations(self.seed, "batch", nodes[part], epochs[part], sizes)
                held = order < sizes[:, None]
                self._orders[(starts + np.arange(order.shape[1]))[held]] = self.samples[(starts + order)[held]]
        self._epochs[nodes] = epochs

    def _labels(self, nodes: np.ndarray, index: torch.Tensor) -> torch.Tensor:
        """Return targets (k, ..., ...) of samples, as each node has them."""
        labels = self.data.train_y.index_select(0, index.flatten()).unflatten(0, index.shape)
        return self.adversary.labels(nodes, labels, self.data.classes)

    def _on_device(self, index: np.ndarray) -> torch.Tensor:
        return torch.from_numpy(index).to(self.data.train_y.device)
