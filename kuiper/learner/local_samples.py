"""Samples on which a model is scored node by node: the same ones at every evaluation, in bounded number.

Letters: n nodes, k of them that are scored.
"""

from __future__ import annotations

import numpy as np

from kuiper import random
from kuiper.data import Dataset
from kuiper.learner.batches import Batches

_NODES, _SAMPLES = 200, 20
"""Nodes that are scored at most, and samples of each at least, where it has them."""


def local_samples(data: Dataset, batches: Batches, nodes: np.ndarray) -> tuple[str, dict[int, np.ndarray]]:
    """Choose samples of nodes: their own test samples where the data set has them, else training samples.

    Where nodes are clients of the data set and some of these have test samples, only those nodes are scored. Of more
    than 200 nodes as many are drawn by seed. All together they get at most twice as many samples as the test set has,
    though 20 each.

    Args:
        nodes: (n,) ids.

    Returns:
        'test' or 'train', and indices into that set for each of k nodes, by id.
    """
    part, starts, ends, order = (
        "train",
        batches.starts[nodes],
        batches.starts[nodes] + batches.sizes[nodes],
        batches.samples,
    )
    owners = None if data.train_clients is None else batches.owners(data.train_clients.cpu().numpy())
    if owners is not None and data.test_clients is not None:
        clients = data.test_clients.cpu().numpy()
        by_client = np.argsort(clients, kind="stable")
        first, last = (np.searchsorted(clients[by_client], owners[nodes], side) for side in ("left", "right"))
        if (has := last > first).any():
            part, nodes, starts, ends, order = "test", nodes[has], first[has], last[has], by_client
    if len(nodes) > _NODES:
        drawn = random.chosen(batches.seed, "scored nodes", len(nodes), _NODES)
        nodes, starts, ends = nodes[drawn], starts[drawn], ends[drawn]
    most = max(_SAMPLES, 2 * len(data.test) // len(nodes))
    chosen = {}
    for node, start, end in zip(nodes.tolist(), starts.tolist(), ends.tolist(), strict=True):
        index = order[start:end]
        if len(index) > most:
            index = index[random.permutation(batches.seed, "scored samples", node, 0, len(index))[:most]]
        chosen[node] = index
    return part, chosen
