"""Graphs that are drawn by the seed of the job."""

import numpy as np

from kuiper import random
from kuiper.errors import SpecError
from kuiper.topology.exchange import Exchange
from kuiper.topology.limits import check_size

_TRIES = 100


def random_regular(nodes: int, seed: int, degree: int = 4, *, redraw: bool = False, step: int = 1) -> Exchange:
    """Every node has `degree` neighbours, drawn until the graph is connected.

    Args:
        redraw: draw a new graph at each step. These need not be connected one by one.

    Raises:
        SpecError: there is no such graph.
    """
    if degree >= nodes or nodes * degree % 2:
        raise SpecError(
            f"random_regular.degree is {degree}, and there is no such graph of {nodes} nodes",
            f"it must be below num_workers, and one of the two even: write {2 * ((nodes - 1) // 2)}, or more nodes",
            key="topology",
        )
    check_size(nodes, nodes * degree)
    import networkx

    for draw in range(_TRIES):
        key = random.keys(seed, "redrawn topology", step) if redraw else random.keys(seed, "topology", draw)
        graph = networkx.random_regular_graph(degree, nodes, int(key >> np.uint64(33)))
        if redraw or networkx.is_connected(graph):
            break
    return from_pairs(np.array(graph.edges, np.int64))


def erdos_renyi(nodes: int, seed: int, probability: float | None = None) -> Exchange:
    """Every pair of nodes has an edge with a probability, drawn until the graph is connected (Erdos & Renyi 1959).

    Args:
        probability: None for 2 ln(n) / n, twice of what a connected graph needs.

    Raises:
        SpecError: the graph is not connected in a hundred draws.
    """
    if nodes < 2:
        return from_pairs(np.empty((0, 2), np.int64))
    chance = min(1.0, 2 * np.log(nodes) / nodes) if probability is None else probability
    check_size(nodes, chance * nodes * (nodes - 1))
    for draw in range(_TRIES):
        pairs = _drawn_pairs(nodes, chance, random.numpy_generator(seed, "topology", draw))
        if _connected(nodes, pairs):
            return from_pairs(pairs)
    raise SpecError(
        f"erdos_renyi.probability is {chance:g}, and no graph of {nodes} nodes in {_TRIES} was connected",
        f"write {min(1.0, 2 * np.log(nodes) / nodes):.2g} or more",
        key="topology",
    )


def _drawn_pairs(nodes: int, chance: float, rng: np.random.Generator) -> np.ndarray:
    """Return the pairs (e, 2) i < j that are drawn; memory is for these alone, not for all n^2."""
    total = nodes * (nodes - 1) // 2
    count = rng.binomial(total, chance)
    if total <= 1 << 22:
        rng.integers(total, size=count)  # unused, but a seed's graph depends on this draw
        index = np.flatnonzero(rng.random(total) < chance)
    else:
        index = np.sort(rng.choice(total, count, replace=False, shuffle=False))
    other = ((1 + np.sqrt(1 + 8.0 * index)) // 2).astype(np.int64)  # index = other (other - 1) / 2 + one
    other -= other * (other - 1) // 2 > index
    other += (other + 1) * other // 2 <= index
    return np.stack([index - other * (other - 1) // 2, other], axis=1)


def _connected(nodes: int, pairs: np.ndarray) -> bool:
    from scipy.sparse import coo_array
    from scipy.sparse.csgraph import connected_components

    edges = coo_array((np.ones(len(pairs)), (pairs[:, 0], pairs[:, 1])), shape=(nodes, nodes))
    return connected_components(edges, directed=False, return_labels=False) == 1


def from_pairs(pairs: np.ndarray) -> Exchange:
    """Return the edges of pairs (e, 2) of nodes, in both directions."""
    return Exchange.between_pairs(*pairs.reshape(-1, 2).T)
