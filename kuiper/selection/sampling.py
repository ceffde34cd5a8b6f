"""Weighted sampling without replacement, with a draw of its own for every client."""

import numpy as np

from kuiper.random import uniforms

_SMALLEST = np.float64(1e-300)
"""Weight that stands for 0; as a float64 of numpy it makes float32 weights float64."""


def sample(nodes: np.ndarray, weights: np.ndarray, count: int, seed: int, purpose: str, round: int) -> np.ndarray:
    """Return `count` of the nodes, drawn one after the other in proportion to their weights.

    Client i arrives after an exponential time of rate w_i, and the first to arrive are taken: the same distribution
    as drawing one at a time among those that are left (Efraimidis & Spirakis 2006). Clients of weight 0 come last, in
    random order.

    Args:
        nodes: (m,) int64, distinct ids, in any order.
        weights: (m,) float, finite, 0 or more.
        count: at most m.
        seed, purpose, round: what the draws are keyed by, beside the id.

    Returns:
        (count,) int64, in no order.
    """
    if count >= len(nodes):
        return nodes
    arrivals = -np.log1p(-uniforms(seed, purpose, round, nodes)) / np.maximum(weights, _SMALLEST)
    return nodes[np.argpartition(arrivals, count)[:count]]


def normals(seed: int, purpose: str, *counters: int | np.ndarray) -> np.ndarray:
    """Return standard normal numbers, float64, one per element of the broadcast counters (Box & Muller 1958)."""
    radius, angle = (uniforms(seed, f"{purpose}, {part}", *counters) for part in ("radius", "angle"))
    return np.sqrt(-2 * np.log1p(-radius)) * np.cos(2 * np.pi * angle)
