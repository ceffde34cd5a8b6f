"""Batches of the nodes: which samples each one holds, read from the dataset and moved to the device.

Letters: k nodes of a block, b samples of a batch.
"""

from collections.abc import Iterator
from functools import cached_property
from operator import itemgetter
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.utils._pytree import tree_map, tree_map_only

from kuiper import random
from kuiper._base.memory.pieces import ALIGNMENT
from kuiper._base.memory.transfer import upload
from kuiper._base.reading_time import READING
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.poisoning import Poisoning
from kuiper.data import IGNORED, Dataset
from kuiper.data.augment import augment
from kuiper.data.label_noise import LabelNoise
from kuiper.data.masking import hide
from kuiper.data.silos import ClientData
from kuiper.data.source import Batch, shapes_in, to_device
from kuiper.errors import SpecError
from kuiper.learner.call_step import CallStep

_INDICES = 1 << 20  # drawn at once
_VALUES = 1 << 17  # of inputs copied at once: they are still in the cache when they are used
_AHEAD = 1 << 15  # indices drawn in advance for nodes that take one batch after the other


class Augmentation(NamedTuple):
    """The augmentation and token masking of a dataset. It can be pickled without the samples."""

    names: tuple[Any, ...]
    black: torch.Tensor | None
    masked: float
    vocabulary: int
    seed: int

    @classmethod
    def of(cls, data: Dataset, seed: int) -> Augmentation:
        return cls(data.augment, data._black, data.masked, data.vocabulary if data.masked else 0, seed)

    def apply(self, x: Any, y: Any, nodes: int | np.ndarray, number: int) -> Batch:
        if self.names:
            x = augment(x, self.names, self.seed, nodes, number, self.black)
        return hide(x, y, self.masked, self.vocabulary, self.seed, nodes, number) if self.masked else (x, y)


class Batches:
    """Batches keyed by (seed, node, batch number): equal keys give equal samples and augmentation.

    A node goes through its shard in a new random order each epoch; a batch that reaches the end of an
    epoch continues in the next, so that all batches have the same size and no sample is left out.
    Nodes are handled as arrays: dozens cost as much as one. A node whose samples have weights draws each sample
    of a batch independently instead, as a WeightedRandomSampler does.

    Args:
        shards: for each node 0..n-1 the indices of its training samples.
        device: that batches are moved to; None for the device of the samples.
        data_seed: chooses the nodes and samples that are scored; None for `seed`.
        noise: replaces training labels, before any attack.
        sample_device: of the batches of a `local_update`; None for `device`.
        clients: (n,) the client of the dataset that the partition has given each node, if it goes by client.

    Attributes:
        samples: (N,) int64, indices of the training samples of node 0, then of node 1, and so on.
        starts, sizes: (n,) int64, of each node's part of `samples`.
        label_noise: the share of replaced labels at each noisy node, by node id.
    """

    def __init__(
        self,
        data: Dataset,
        shards: list[np.ndarray],
        batch_size: int,
        seed: int,
        adversary: Adversary,
        device: torch.device | str | None = None,
        *,
        data_seed: int | None = None,
        noise: LabelNoise | None = None,
        sample_device: torch.device | str | None = None,
        clients: np.ndarray | None = None,
    ) -> None:
        self.data = data
        self.batch_size = batch_size
        self.seed = seed
        self.data_seed = seed if data_seed is None else data_seed
        self.noise, self.label_noise = noise, noise.shares if noise else {}
        self.adversary = adversary
        self.device = torch.device(device or (data.train_x.device if data.in_memory else "cpu"))
        self.sample_device = torch.device(sample_device or self.device)
        self.sizes = np.array([len(shard) for shard in shards])
        self.starts = np.cumsum(self.sizes) - self.sizes
        self.samples = np.concatenate(shards)
        self.clients = clients
        self.call_step = CallStep()
        self._orders = np.empty_like(self.samples)  # each shard in the order of its epoch
        self._epochs = np.full(len(shards), -1)  # that `_orders` holds of each node
        self._last_plan = (b"", 0)  # its nodes, and the batch number that follows it
        self._drawn = (b"", range(0), self.samples[:0])  # nodes, batch numbers and the result of the last `_draw`
        self._cumulative: dict[int, np.ndarray | None] = {}  # sampling weights by node

    @property
    def hosted(self) -> np.ndarray:
        """The nodes whose samples this process can read, ascending."""
        if isinstance(self.data, ClientData):
            return np.array(sorted(self.data.silos.hosted), np.int64)
        return np.arange(len(self.sizes))

    @cached_property
    def poisoning(self) -> Poisoning | None:
        """The plan of an attack on samples. These batches stay clean: see `kuiper.learner.engines.poisoned`."""
        return self.adversary.poisoning(self.data)

    def shard(self, node: int) -> np.ndarray:
        """Return the indices of a node's training samples."""
        return self.samples[self.starts[node] :][: self.sizes[node]]

    def stacked(self, nodes: np.ndarray, number: int) -> Batch:
        """Return inputs (k, b, ...) and targets (k, b, ...) of each node's batch; numbers begin at 1.

        Raises:
            SpecError: the batches differ in shape.
        """
        with READING:
            return self._stacked(nodes, number)

    def _stacked(self, nodes: np.ndarray, number: int) -> Batch:
        source = self.data.train
        if source.independent and not source.lookahead and all(map(torch.is_tensor, self.data.example)):
            index = self.indices(nodes, number)
            x, y = (upload(part, self.device).unflatten(0, index.shape) for part in source.take(index.ravel()))
        else:
            plan = self._plan(nodes, range(number, number + 1))
            batches = [source.take_planned(plan, row) for row in range(len(nodes))]
            if self.data._shapes_vary or len(set(map(shapes_in, batches))) > 1:
                raise SpecError(
                    "batched needs samples of one shape, and those of this dataset differ",
                    "use engine: sequential, or pad all samples to one length",
                    key="engine",
                )
            x, y = to_device(tree_map(lambda *each: torch.stack(each), *batches), self.device)
        if self.noise:
            y = self.noise.apply(nodes, self.indices(nodes, number), y)
        x, y = self._augment(x, self._attack_labels(nodes, y), nodes, number)
        return self._attack_inputs(nodes, x, number), y

    @property
    def transforms(self) -> bool:
        """True if the inputs of a batch are changed after they are read."""
        return bool(self.data.augment or self.data.masked or self.adversary.acts_on == "inputs")

    def stacks(self, nodes: np.ndarray, numbers: range, count: int) -> Iterator[tuple[slice, Iterator[Batch]]]:
        """Iterate over blocks of `count` nodes, and for each over its flat inputs (k, b, i) and labels (k, b).

        The samples must be tensors on the CPU, without `transforms`.
        """
        inputs, size = self.data.train_x, self.batch_size

        def walk(index: torch.Tensor, labels: torch.Tensor) -> Iterator[Batch]:
            for start in range(0, len(numbers) * size, size):
                part = index.narrow(1, start, size)
                yield inputs.index_select(0, part.flatten()).reshape(*part.shape, -1), labels.narrow(1, start, size)

        at_once = count * max(1, _INDICES // (count * len(numbers) * size))
        for first in range(0, len(nodes), at_once):
            index, labels = self._with_labels(nodes[first : first + at_once], numbers)
            for start in range(0, index.shape[0], count):
                block = slice(start, start + count)
                yield slice(first + start, first + start + count), READING.timed(walk(index[block], labels[block]))

    def walks(self, nodes: np.ndarray, numbers: range) -> Iterator[Iterator[Batch]]:
        """Iterate over nodes, and for each over its batches of consecutive numbers: inputs and targets (b, ...)."""
        plain, at_once = not self.transforms, max(1, _INDICES // (len(numbers) * self.batch_size))
        read = self._tensor_walks if self.data.in_memory else self._source_walks
        for start in range(0, len(nodes), at_once):
            block = nodes[start : start + at_once]
            for node, walk in zip(block.tolist(), read(block, numbers), strict=True):
                yield READING.timed(walk if plain else self._transformed(walk, node, numbers))

    def as_seen(self, node: int, batch: Batch, key: int) -> Batch:
        """Return a batch of training samples as a node sees it. The key seeds augmentation and attacks."""
        x, y = batch
        if self.adversary.acts_on == "labels":
            y = self._attack_labels(np.array([node]), y[None])[0]
        number = key >> 33
        return next(self._transformed(iter([(x, y)]), node, range(number, number + 1)))

    def _with_labels(self, nodes: np.ndarray, numbers: range) -> tuple[torch.Tensor, torch.Tensor]:
        """Return `indices` into tensors in memory, and their labels as the nodes see them."""
        indices = self.indices(nodes, numbers[0], len(numbers))
        index = upload(torch.from_numpy(indices), self.data.train_x.device)
        labels = self.data.train_y.index_select(0, index.flatten()).unflatten(0, index.shape)
        if self.noise:
            labels = self.noise.apply(nodes, indices, labels)
        return index, self._attack_labels(nodes, upload(labels, self.device))

    def _tensor_walks(self, nodes: np.ndarray, numbers: range) -> Iterator[Iterator[Batch]]:
        """The fast path for tensors in memory: samples are copied for many batches at once."""
        inputs, size = self.data.train_x, self.batch_size
        index, labels = self._with_labels(nodes, numbers)
        values = inputs.shape[1:].numel()
        at_once = size * max(1, _VALUES // (size * values))

        def walk(index: torch.Tensor, labels: torch.Tensor) -> Iterator[Batch]:
            if len(numbers) == 1:
                yield upload(inputs.index_select(0, index), self.device), labels
                return
            for part, y in zip(index.split(at_once), labels.split(at_once), strict=True):
                x = upload(inputs.index_select(0, part), self.device)
                yield from zip(x.split(size), y.split(size), strict=True)

        def one_batch_each() -> Iterator[Iterator[Batch]]:
            for part, y in zip(index.split(at_once // size), labels.split(at_once // size), strict=True):
                x = upload(inputs.index_select(0, part.flatten()), self.device)
                yield from (iter([batch]) for batch in zip(x.split(size), y.unbind(), strict=True))

        # The bits of a node's gradient could otherwise depend on its place among the others.
        stays_aligned = size * values * inputs.element_size() % ALIGNMENT == 0
        return READING.timed(one_batch_each()) if len(numbers) == 1 and stays_aligned else map(walk, index, labels)

    def _source_walks(self, nodes: np.ndarray, numbers: range) -> Iterator[Iterator[Batch]]:
        source, plan = self.data.train, self._plan(nodes, numbers)

        def walk(row: int) -> Iterator[Batch]:
            for position in range(row * len(numbers), (row + 1) * len(numbers)):
                x, y = source._take_on(self.device, plan, position)
                if self.noise:
                    y = self.noise.apply(nodes[row], plan[position][0], y)
                if self.adversary.acts_on == "labels":
                    y = self._attack_labels(nodes[row, None], y[None])[0]
                yield x, y

        return map(walk, range(len(nodes)))

    def _plan(self, nodes: np.ndarray, numbers: range) -> list[tuple[np.ndarray, int]]:
        """Return indices and key of each batch, node by node.

        If the same nodes continue where they stopped, the batches of their next calls follow, for prefetching.
        """
        plan = self._requests(nodes, numbers)
        continues = self._last_plan == (nodes.tobytes(), numbers.start)
        self._last_plan = (nodes.tobytes(), numbers.stop)
        wanted = len(plan) + self.data.train.lookahead
        while continues and len(plan) < wanted:
            numbers = range(numbers.stop, numbers.stop + len(numbers))
            plan += self._requests(nodes[: wanted - len(plan)], numbers)
        return plan

    def _requests(self, nodes: np.ndarray, numbers: range) -> list[tuple[np.ndarray, int]]:
        index = self.indices(nodes, numbers[0], len(numbers)).reshape(-1, self.batch_size)
        keys = random.keys(self.seed, "transforms", nodes[:, None], np.array(numbers))
        return list(zip(index, keys.ravel().tolist(), strict=True))

    def _transformed(self, walk: Iterator[Batch], node: int, numbers: range) -> Iterator[Batch]:
        attacked = self.adversary.acts_on == "inputs" and node in self.adversary.byzantine
        for number, batch in zip(numbers, walk, strict=True):
            x, y = self._augment(*batch, node, number)
            if attacked:
                x = self._attack_inputs(np.array([node]), tree_map_only(torch.Tensor, itemgetter(None), x), number)
                x = tree_map_only(torch.Tensor, itemgetter(0), x)
            yield x, y

    def _augment(self, x: Any, y: Any, nodes: int | np.ndarray, number: int) -> Batch:
        return Augmentation.of(self.data, self.seed).apply(x, y, nodes, number)

    def _attack_labels(self, nodes: np.ndarray, y: Any) -> Any:
        """Return targets (k, b, ...) as the nodes see them; padding stays ignored."""
        if self.adversary.acts_on != "labels" or (self.data.in_memory and y.ndim == 2):
            return self.adversary.labels(nodes, y, self.data.classes)
        ignored = y == IGNORED
        return self.adversary.labels(nodes, y.masked_fill(ignored, 0), self.data.classes).masked_fill(ignored, IGNORED)

    def _attack_inputs(self, nodes: np.ndarray, x: Any, number: int) -> Any:
        """Return inputs (k, b, ...) as the nodes see them; token ids and lengths are left alone."""

        def attack(part: torch.Tensor) -> torch.Tensor:
            return self.adversary.inputs(nodes, part, number) if part.is_floating_point() else part

        return tree_map_only(torch.Tensor, attack, x) if self.adversary.acts_on == "inputs" else x

    def indices(self, nodes: np.ndarray, number: int, count: int = 1) -> np.ndarray:
        """Return indices (k, count b) int64 into the training set, of `count` batches from `number` on."""
        whose, numbers, index = self._drawn
        same, size = whose == nodes.tobytes(), self.batch_size
        if not (same and number in numbers and number + count <= numbers.stop):
            ahead = min(4 * len(numbers), _AHEAD // max(1, len(nodes) * size)) if same and number == numbers.stop else 0
            numbers = range(number, number + count * max(1, ahead // count))
            index = self._draw(nodes, numbers)
            self._drawn = nodes.tobytes(), numbers, index
        return index[:, (number - numbers.start) * size :][:, : count * size].copy()

    def _draw(self, nodes: np.ndarray, numbers: range) -> np.ndarray:
        """Compute `indices`. Only the first and the last epoch may be used in part, so only these are kept."""
        wanted = np.arange((numbers.start - 1) * self.batch_size, (numbers.stop - 1) * self.batch_size)
        epochs, positions = np.divmod(wanted, self.sizes[nodes, None])
        positions += self.starts[nodes, None]
        first, last = epochs[:, :1], epochs[:, -1:]
        self._shuffle(nodes, first[:, 0])
        index = self._orders[positions]
        if (last > first).any():
            self._shuffle(nodes, last[:, 0])
            index = np.where(epochs == last, self._orders[positions], index)
        if (last > first + 1).any():
            between = (first < epochs) & (epochs < last)
            rows, columns = np.nonzero(between & (positions == self.starts[nodes, None]))
            self._permute(nodes[rows], epochs[rows, columns], index.reshape(-1), rows * len(wanted) + columns)
        for row, node in enumerate(nodes.tolist() if self.data.train_weights is not None else ()):
            if (cumulative := self._cumulative_weights(node)) is not None:
                draws = random.uniforms(self.seed, "weighted batch", node, wanted)
                index[row] = self.samples[self.starts[node] + np.searchsorted(cumulative, draws, "right")]
        return index

    def _cumulative_weights(self, node: int) -> np.ndarray | None:
        """Return the cumulative probabilities of a node's samples; None if they have no weights."""
        if node not in self._cumulative:
            assert self.data.train_weights is not None
            weights = self.data.train_weights[self.shard(node)]
            sums = np.nan_to_num(weights, nan=1.0).cumsum()  # the weights of a sampler have mean 1
            self._cumulative[node] = None if np.isnan(weights).all() else sums / sums[-1]
        return self._cumulative[node]

    def _shuffle(self, nodes: np.ndarray, epochs: np.ndarray) -> None:
        """Let `_orders` hold the given epochs, one per node."""
        if (stale := self._epochs[nodes] != epochs).any():
            self._permute(nodes[stale], epochs[stale], self._orders, self.starts[nodes[stale]])
            self._epochs[nodes] = epochs

    def _permute(self, nodes: np.ndarray, epochs: np.ndarray, out: np.ndarray, offsets: np.ndarray) -> None:
        """Write each node's shard at its offset, in the order of an epoch. Similar sizes are drawn as one matrix."""
        _, octaves = np.frexp(self.sizes[nodes])
        for octave in np.unique(octaves).tolist():
            similar, at_once = np.flatnonzero(octaves == octave), max(1, _INDICES >> octave)
            for start in range(0, len(similar), at_once):
                part = similar[start : start + at_once]
                sizes, starts = self.sizes[nodes[part]], self.starts[nodes[part], None]
                order = random.permutations(self.seed, "batch", nodes[part], epochs[part], sizes)
                held = order < sizes[:, None]
                out[(offsets[part, None] + np.arange(order.shape[1]))[held]] = self.samples[(starts + order)[held]]
