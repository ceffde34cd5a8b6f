"""The samples that each node of a plain loop reads in each round."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils.data import DataLoader, Dataset, TensorDataset

from tests.support.building import PartBuilder


@dataclass
class NodeData:
    """One Dataset per node. `positions(node, number)` lists the samples of a node's batch; numbers begin at 1."""

    sets: list[Dataset]
    positions: Callable[[int, int], Sequence[int]]

    def loader(self, node: int, numbers: range) -> DataLoader:
        """Return a loader over these batches. It does not draw from the global generator."""
        batches = [self.positions(node, number) for number in numbers]
        order = [position for batch in batches for position in batch]
        return DataLoader(self.sets[node], len(batches[0]), sampler=order, generator=torch.Generator())


def full_batches(x: Tensor, y: Tensor, shards: Sequence[Any]) -> NodeData:
    """Return data in which every batch is a node's whole shard, so that nothing comes from kuiper."""
    return NodeData([TensorDataset(x[shard], y[shard]) for shard in shards], lambda node, number: range(len(shards[node])))


def sampled_batches(config: dict[str, Any]) -> NodeData:
    """Return a job's data, with the partition and the sample indices that kuiper draws for it."""
    builder = PartBuilder(config)
    batches = builder.learner().batches
    shards = [batches.samples[start : start + size] for start, size in zip(batches.starts, batches.sizes)]

    def positions(node: int, number: int) -> list[int]:
        shard = shards[node].tolist()
        return [shard.index(sample) for sample in batches.indices(np.array([node]), number)[0].tolist()]

    return NodeData([TensorDataset(*batches.data.train.take(shard)) for shard in shards], positions)
