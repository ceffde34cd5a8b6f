"""Graphs of n nodes that stay as they are: functions of n that return the edges.

A graph whose edges have one direction only says so; in all others rows travel both ways.
"""

import math

import numpy as np

from kuiper.errors import SpecError
from kuiper.topology.exchange import Exchange
from kuiper.topology.limits import check_size


def ring(nodes: int) -> Exchange:
    """Node i and node i + 1, modulo n."""
    i = np.arange(nodes)
    return Exchange.between_pairs(i, (i + 1) % nodes)


def chain(nodes: int) -> Exchange:
    """Node i and node i + 1."""
    i = np.arange(nodes - 1)
    return Exchange.between_pairs(i, i + 1)


def star(nodes: int) -> Exchange:
    """Node 0 and each of the others."""
    others = np.arange(1, nodes)
    return Exchange.between_pairs(np.zeros_like(others), others)


def complete(nodes: int) -> Exchange:
    """Every node and every other one."""
    check_size(nodes, nodes * (nodes - 1))
    return Exchange.between_pairs(*np.triu_indices(nodes, 1))


def tree(nodes: int, children: int = 2) -> Exchange:
    """A balanced tree with root 0: the parent of node i is (i - 1) // children."""
    i = np.arange(1, nodes)
    return Exchange.between_pairs(i, (i - 1) // children)


def torus(nodes: int, rows: int | None = None) -> Exchange:
    """A grid whose ends meet: each node has a neighbour above, below, left and right.

    Args:
        rows: of the grid; None for the grid nearest to a square.

    Raises:
        SpecError: n is not rows times columns, with two of each or more.
    """
    height = rows or max(divisor for divisor in range(1, math.isqrt(nodes) + 1) if nodes % divisor == 0)
    if nodes % height or min(height, nodes // height) < 2:
        raise SpecError(
            f"{nodes} nodes make no torus" + (f" of {rows} rows" if rows else ""),
            f"choose num_workers as a product, such as {2 * (nodes // 2 + 1)}, or the topology ring",
            key="topology",
        )
    i = np.arange(nodes).reshape(height, -1)
    right, below = np.roll(i, -1, 1), np.roll(i, -1, 0)
    return Exchange.between_pairs(np.concatenate([i, i], None), np.concatenate([right, below], None))


def exponential(nodes: int, directed: bool = True) -> Exchange:
    """Node i sends to i + 1, i + 2, i + 4, ..., modulo n (Assran et al. 2019).

    Args:
        directed: False to let rows travel both ways.
    """
    i, hops = np.arange(nodes), 1 << np.arange(max(0, (nodes - 1).bit_length()))
    senders, receivers = np.repeat(i, len(hops)), ((i[:, None] + hops) % nodes).ravel()
    if not directed:
        return Exchange.between_pairs(senders, receivers)
    apart = senders != receivers
    return Exchange.of(receivers[apart], senders[apart])


def two_cliques(nodes: int, bridges: int = 1) -> Exchange:
    """Two halves, complete in themselves, and edges between `bridges` pairs of nodes, one of each half."""
    half = nodes // 2
    if bridges > half:
        raise SpecError(
            f"two_cliques.bridges is {bridges}, and a half has {half} nodes", f"write {half} or less", key="topology"
        )
    return _cliques(nodes, half, np.arange(half)[half - bridges :], half + np.arange(bridges))


def dumbbell(nodes: int, bar: int = 0) -> Exchange:
    """Two cliques joined by a chain of `bar` nodes, or by a single edge (He, Karimireddy & Jaggi 2022)."""
    if nodes - bar < 2:
        raise SpecError(
            f"dumbbell.bar is {bar}, and there are {nodes} nodes", f"write {max(0, nodes - 2)} or less", key="topology"
        )
    half = (nodes - bar) // 2
    chain_of = np.arange(half - 1, half + bar)
    return _cliques(nodes, half, chain_of, chain_of + 1, bar)


def _cliques(nodes: int, half: int, one: np.ndarray, other: np.ndarray, between: int = 0) -> Exchange:
    """Return a clique of the first `half` nodes, one of those behind `between` more, and the pairs one - other."""
    check_size(nodes, sum(size * (size - 1) for size in (half, nodes - half - between)))
    first, second = np.triu_indices(half, 1), np.triu_indices(nodes - half - between, 1)
    pairs = [np.concatenate([first[end], half + between + second[end], (one, other)[end]]) for end in (0, 1)]
    return Exchange.between_pairs(*pairs)
