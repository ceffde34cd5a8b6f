"""Random peers (arXiv 1812.02407): at each step a node exchanges with one neighbour that it draws."""

import numpy as np

from kuiper import random
from kuiper.topology.exchange import Exchange

_NEAREST = 1e-5
"""Added to distances, so that two nodes at one point have a finite weight."""


def taking_part(seed: int, step: int, nodes: np.ndarray, probability: float, period: int) -> np.ndarray:
    """Mask (m,) of the nodes that communicate: `step % period == 0`, and a coin with `probability` comes up."""
    if step % period:
        return np.zeros(len(nodes), bool)
    return random.uniforms(seed, "gossip coin", nodes, step) < probability


def random_peers(
    seed: int,
    step: int,
    nodes: np.ndarray,
    probability: float,
    period: int,
    among: Exchange | None = None,
    weights: np.ndarray | None = None,
) -> tuple[np.ndarray, np.ndarray]:
    """Return the nodes that take part in a step, and the neighbour that each picks.

    Args:
        nodes: (n,) 0..n-1.
        among: edges from each node's neighbours to it; None for all other nodes.
        weights: (e,) of these edges, in proportion to which neighbours are drawn; None for equal ones.

    Returns:
        (pickers, picked): two int64 arrays of equal length. A node without neighbours picks none.
    """
    if len(nodes) < 2:
        return np.empty(0, np.int64), np.empty(0, np.int64)
    index = np.flatnonzero(taking_part(seed, step, nodes, probability, period))
    draw = random.uniforms(seed, "gossip peer", nodes[index], step)
    if among is None:
        other = (draw * (len(nodes) - 1)).astype(np.int64)
        other += other >= index
        return nodes[index], nodes[other]
    begin, end = (np.searchsorted(among.receivers, nodes[index], side) for side in ("left", "right"))
    some = end > begin
    index, draw, begin, end = index[some], draw[some], begin[some], end[some]
    if weights is None:
        edge = begin + (draw * (end - begin)).astype(np.int64)
    else:
        until = np.concatenate([[0.0], np.cumsum(weights)])
        edge = np.searchsorted(until, until[begin] + draw * (until[end] - until[begin]), "right") - 1
    return nodes[index], among.senders[np.clip(edge, begin, end - 1)]


def nearness(seed: int, edges: Exchange, nodes: int, penalty: float) -> np.ndarray:
    """Return the weights (e,) of edges by distance, 1 / (distance + 1e-5)^penalty, of nodes at random points.

    The points are uniform in the unit square.
    """
    points = random.uniforms(seed, "gossip place", np.arange(nodes)[:, None], np.arange(2))
    distance = np.linalg.norm(points[edges.receivers] - points[edges.senders], axis=1)
    return (distance + _NEAREST) ** -penalty
