"""Batches of the nodes: which samples each one holds, read from the dataset and moved to the device.

Letters: k nodes of a block, b samples of a batch.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from typing import Any

import numpy as np
import torch
from torch.utils._pytree import tree_map, tree_map_only

from kuiper import random
from kuiper.attacks.adversary import Adversary
from kuiper.data import IGNORED, Dataset
from kuiper.data.augment import augment
from kuiper.data.masking import hide
from kuiper.data.source import Batch, probe_indices, tensors_in, to_device
from kuiper.errors import SpecError

_INDICES = 1 << 20  # drawn at once
_VALUES = 1 << 17  # of inputs copied at once: they are still in the cache when they are used


class Batches:
    """Batches keyed by (seed, node, batch number): equal keys give equal samples and augmentation.

    A node goes through its shard in a new random order each epoch; a batch that reaches the end of an
    epoch continues in the next, so that all batches have the same size and no sample is left out.
    Nodes are handled as arrays: dozens cost as much as one.

    Args:
        shards: for each node 0..n-1 the indices of its training samples.
        device: that batches are moved to; None for the device of the samples.

    Attributes:
        samples: (N,) int64, indices of the training samples of node 0, then of node 1, and so on.
        starts, sizes: (n,) int64, of each node's part of `samples`.
    """

    def __init__(
        self,
        data: Dataset,
        shards: list[np.ndarray],
        batch_size: int,
        seed: int,
        adversary: Adversary,
        device: torch.device | str | None = None,
    ) -> None:
        self.data = data
        self.batch_size = batch_size
        self.seed = seed
        self.adversary = adversary
        self.device = torch.device(device or (data.train_x.device if data.in_memory else "cpu"))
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
        """Return inputs (k, b, ...) and targets (k, b, ...) of each node's batch; numbers begin at 1.

        Raises:
            SpecError: the batches differ in shape.
        """
        if self._in_bulk:
            x, y = self._take(self.indices(nodes, number))
        else:
            batches = list(self._read(nodes, range(number, number + 1)))
            if self._shapes_vary or len(set(map(_shapes, batches))) > 1:
                raise SpecError(
                    "engine: batched needs samples of one shape, and those of this dataset differ",
                    "use engine: sequential, or pad all samples to one length",
                )
            x, y = to_device(tree_map(lambda *each: torch.stack(each), *batches), self.device)
        return self._transform(x, y, nodes, number)

    def walks(self, nodes: np.ndarray, numbers: range) -> Iterator[Iterator[Batch]]:
        """Iterate over nodes, and for each over its batches of consecutive numbers: inputs and targets (b, ...)."""
        at_once = max(1, _INDICES // (len(numbers) * self.batch_size))
        plain = not (self.data.augment or self.data.masked or self.adversary.acts_on in ("labels", "inputs"))
        for start in range(0, len(nodes), at_once):
            block = nodes[start : start + at_once]
            for node, walk in zip(block.tolist(), self._walks(block, numbers), strict=True):
                yield walk if plain else self._transform_walk(walk, node, numbers)

    def _walks(self, nodes: np.ndarray, numbers: range) -> Iterator[Iterator[Batch]]:
        if not self._in_bulk:
            for node in nodes:
                yield (to_device(batch, self.device) for batch in self._read(node[None], numbers))
            return
        index = self.indices(nodes, numbers[0], len(numbers)).reshape(len(nodes), len(numbers), -1)
        for own in index:
            yield self._bulk_walk(own)

    def _bulk_walk(self, index: np.ndarray) -> Iterator[Batch]:
        """Iterate over the batches (m, b) of a node; samples are copied for many batches at once, which is cheaper."""
        for start in range(0, len(index), self._batches_at_once):
            x, y = self._take(index[start : start + self._batches_at_once])
            yield from zip(x.unbind(), y.unbind(), strict=True)

    def _take(self, index: np.ndarray) -> Batch:
        """Read batches (m, b) in one call: inputs and targets (m, b, ...) on the device."""
        x, y = self.data.train.take(index.ravel())
        return x.to(self.device).unflatten(0, index.shape), y.to(self.device).unflatten(0, index.shape)

    def _read(self, nodes: np.ndarray, numbers: range) -> Iterator[Batch]:
        index = self.indices(nodes, numbers[0], len(numbers)).reshape(-1, self.batch_size)
        keys = random.keys(self.seed, "transforms", nodes[:, None], np.array(numbers)).ravel().tolist()
        return map(self.data.train.take, index, keys)

    def _transform_walk(self, walk: Iterator[Batch], node: int, numbers: range) -> Iterator[Batch]:
        for number, batch in zip(numbers, walk, strict=True):
            x, y = tree_map_only(torch.Tensor, lambda tensor: tensor[None], batch)
            yield tree_map_only(torch.Tensor, lambda tensor: tensor[0], self._transform(x, y, np.array([node]), number))

    def _transform(self, x: Any, y: Any, nodes: np.ndarray, number: int) -> Batch:
        """Apply augmentation, masking and attacks on data to one batch of each node, (k, b, ...)."""
        data, adversary = self.data, self.adversary
        if data.augment:
            x = augment(x, data.augment, self.seed, nodes, number)
        if adversary.acts_on == "labels":
            ignored = y == IGNORED
            y = adversary.labels(nodes, y.masked_fill(ignored, 0), data.classes).masked_fill(ignored, IGNORED)
        if data.masked:
            x, y = hide(x, y, data.masked, data.vocabulary, self.seed, nodes, number)
        if adversary.acts_on == "inputs":
            x = tree_map_only(
                torch.Tensor,
                lambda part: adversary.inputs(nodes, part, number) if part.is_floating_point() else part,
                x,
            )
        return x, y

    @cached_property
    def _in_bulk(self) -> bool:
        source = self.data.train
        return source.independent and not source.threaded and all(map(torch.is_tensor, self.data.example))

    @cached_property
    def _batches_at_once(self) -> int:
        return max(1, _VALUES // (self.batch_size * self.data.sample_values))

    @cached_property
    def _shapes_vary(self) -> bool:
        source = self.data.train
        return len({_shapes(source.take(index[None])) for index in probe_indices(len(source))}) > 1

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


def _shapes(batch: Batch) -> tuple[torch.Size, ...]:
    return tuple(tensor.shape for tensor in tensors_in(batch))
