"""Speed of agreement on a topology: how much one exchange shrinks the distance of the nodes from their mean."""

import math
from typing import Any

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import connected_components, shortest_path
from scipy.sparse.linalg import ArpackNoConvergence, LinearOperator, eigsh, svds

from kuiper.topology.topology import LAZY, Topology

_DENSE = 1024
"""Nodes up to which the singular values are computed from the whole matrix."""
_ITERATIONS = 1000
"""Of the power iteration that looks for a cut."""
_EXACT = 1e-12
"""A norm below it is that of rounding: the mean is exact."""


def contraction(topology: Topology) -> float | None:
    """Return ||W_T ... W_1 - J||_2^(1/T), J the matrix that takes the mean; None where it cannot be computed.

    After t exchanges without gradients, nodes are at most this number to the power t as far from their mean as at the
    start. 1 less it is the spectral gap. T is 1, or two periods of `one_peer_exponential` where the graph changes.
    """
    nodes = topology.nodes
    if nodes == 1 or (topology.is_complete and topology.weights != LAZY):
        return 0.0
    steps = range(1, 1 + (2 * (nodes - 1).bit_length() if topology.changes else 1))
    matrices = [topology.mixing(step).matrix(nodes) for step in steps]
    if nodes <= _DENSE:
        product = np.eye(nodes) - 1 / nodes
        for matrix in matrices:
            product = matrix @ product
        norm = float(np.linalg.norm(product - product.mean(0), 2))
        return norm ** (1 / len(steps)) if norm > _EXACT else 0.0

    def forwards(x: np.ndarray) -> np.ndarray:
        for matrix in matrices:
            x = matrix @ (x - x.mean())
        return x - x.mean()

    def backwards(x: np.ndarray) -> np.ndarray:
        for matrix in reversed(matrices):
            x = matrix.T @ (x - x.mean())
        return x - x.mean()

    operator = LinearOperator((nodes, nodes), forwards, backwards, dtype=float)
    try:
        [largest] = svds(
            operator, k=1, tol=1e-3, maxiter=300, v0=np.cos(np.arange(nodes)), return_singular_vectors=False
        )
    except ArpackNoConvergence:  # the gap is too small, as in a ring of thousands
        return None
    return float(largest) ** (1 / len(steps))


def smallest_eigenvalue(topology: Topology) -> float:
    """Return the smallest eigenvalue of a symmetric W."""
    if topology.nodes <= _DENSE:
        return float(np.linalg.eigvalsh(topology.mixing(1).matrix(topology.nodes).toarray())[0])
    start = np.cos(np.arange(topology.nodes))
    matrix = topology.mixing(1).matrix(topology.nodes)
    return float(eigsh(matrix, k=1, which="SA", tol=1e-3, v0=start, return_eigenvectors=False)[0])


def parts(topology: Topology) -> int:
    """Return the number of parts that no path of edges joins, in both directions, over some steps; 1 if connected."""
    return int(connected_components(_union(topology), connection="strong", return_labels=False))


def diameter(topology: Topology) -> int | None:
    """Return the longest of all shortest paths, of a graph that stays as it is and has at most 1024 nodes."""
    if topology.changes or topology.nodes > _DENSE:
        return None
    longest = shortest_path(_union(topology), unweighted=True).max()
    return int(longest) if math.isfinite(longest) else None


def halves(topology: Topology, nodes: np.ndarray) -> np.ndarray:
    """Return the side (n,) of each node, True or False, of the cut that rows cross most slowly among some nodes.

    It is the sign of the Fiedler vector, nearly, by power iteration. All sides are alike in a complete graph, and the
    second half of the nodes is one. Other nodes than those in `nodes` (k,) are on the side False.
    """
    if topology.is_complete:
        return np.arange(topology.nodes) >= topology.nodes // 2
    union = _union(topology)[nodes][:, nodes].sign()
    edges = csr_array(union.maximum(union.T))
    degree = edges.sum(1)
    x = np.cos(np.arange(len(nodes)))
    for _ in range(_ITERATIONS):
        x = x + (edges @ x - degree * x) / (2 * max(1.0, degree.max()))
        x -= x.mean()
        x /= np.linalg.norm(x) or 1.0
    side = np.zeros(topology.nodes, bool)
    side[nodes] = x > 0
    return side


def _union(topology: Topology) -> csr_array:
    exchanges = [topology.exchange(step) for step in topology.steps_of_union()]
    senders, receivers = (
        np.concatenate([getattr(exchange, end) for exchange in exchanges]) for end in ("senders", "receivers")
    )
    return csr_array((np.ones(len(senders)), (senders, receivers)), shape=(topology.nodes,) * 2)


def facts(topology: Topology) -> dict[str, Any]:
    """Return what a record and a reader want to know of a graph.

    Returns:
        `edges`: transfers of an exchange, of the first where it changes; `degree`: least and most senders of a node;
        `contraction` and `spectral_gap`: see `contraction`; `diameter`. None where a value is not known.
    """
    if topology.is_complete:
        degrees, edges = (topology.nodes - 1,) * 2, topology.nodes * (topology.nodes - 1)
    else:
        exchange = topology.exchange(1)
        each = exchange.degrees(topology.nodes)[0]
        degrees, edges = (int(each.min()), int(each.max())), len(exchange.senders)
    shrinks = contraction(topology)
    return {
        "edges": edges,
        "degree": list(degrees),
        "contraction": shrinks,
        "spectral_gap": None if shrinks is None else 1 - shrinks,
        "diameter": 1 if topology.is_complete and topology.nodes > 1 else diameter(topology),
    }
