"""Samples that each client holds out of its training, so that its model can be scored on its own distribution."""

import numpy as np

from kuiper import random
from kuiper.errors import SpecError


def split_shards(shards: list[np.ndarray], fraction: float, seed: int) -> tuple[list[np.ndarray], list[np.ndarray]]:
    """Split each node's samples into training samples and held-out samples.

    The draw is keyed by the sample, so it is the same for every algorithm, and for nodes with equal shards. No node
    trains on a sample that any node holds out, even if shards overlap.

    Args:
        shards: for each node the indices of its samples.
        fraction: of each shard, rounded. A node with two or more samples has at least one in each part.

    Returns:
        The training indices and the held-out indices of each node.

    Raises:
        SpecError: no node has two samples.
    """
    keys = random.keys(seed, "client holdout", np.arange(np.concatenate(shards).max() + 1))
    held_out = []
    for shard in map(np.unique, shards):
        count = min(max(1, round(fraction * len(shard))), len(shard) - 1)
        held_out.append(np.sort(shard[np.argsort(keys[shard])[:count]]))
    is_held = np.zeros(len(keys), bool)
    is_held[np.concatenate(held_out)] = True
    if not is_held.any():
        raise SpecError(f"is {fraction:g}, and no client has two samples", "use fewer workers", key="client_holdout")
    return [shard[~is_held[shard]] for shard in map(np.asarray, shards)], held_out
