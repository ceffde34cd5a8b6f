"""Weights on the edges of a graph: how much each node takes over from its neighbours in one exchange.

W is the (n, n) mixing matrix of x_i <- sum over j of W_ij x_j. Only the weights of edges are stored: a node keeps what
is left of 1 for its own row. Of P, the matrix of push-sum, the columns sum to 1: a sender keeps what it does not send.
"""

from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

import numpy as np

from kuiper.topology.exchange import Exchange

if TYPE_CHECKING:
    from scipy.sparse import csr_array


@dataclass(frozen=True)
class Mixing:
    """The edges of one exchange, and their weights.

    Attributes:
        exchange: the edges between different nodes.
        weights: (e,) float64, W_ij of the edge from j to i.
    """

    exchange: Exchange
    weights: np.ndarray

    @classmethod
    def none(cls) -> Mixing:
        """Return the mixing of a step without an exchange."""
        return cls(Exchange(np.empty(0, np.int64), np.empty(0, np.int64)), np.empty(0))

    def where(self, mask: np.ndarray) -> Mixing:
        """Return the edges of a mask (e,); the weight of the others stays with the node."""
        return self if mask.all() else Mixing(self.exchange.where(mask), self.weights[mask])

    def among(self, active: np.ndarray) -> Mixing:
        """Return the edges both of whose nodes are in a mask (n,)."""
        return self.where(active[self.exchange.receivers] & active[self.exchange.senders])

    def kept_by_receivers(self, nodes: np.ndarray) -> np.ndarray:
        """Return W_ii (k,) of nodes: 1 less the weights of the edges to each."""
        return 1.0 - self._sums(self.exchange.receivers, nodes)

    def kept_by_senders(self, nodes: np.ndarray) -> np.ndarray:
        """Return P_jj (k,) of nodes: 1 less the weights of the edges from each."""
        return 1.0 - self._sums(self.exchange.senders, nodes)

    def _sums(self, ends: np.ndarray, nodes: np.ndarray) -> np.ndarray:
        return np.bincount(ends, self.weights, minlength=1 + nodes.max(initial=0))[nodes]

    @cached_property
    def common_weight(self) -> float | None:
        """The weight of all edges, where they have one in common; 0 without edges."""
        first = float(self.weights[0]) if len(self.weights) else 0.0
        return first if (self.weights == first).all() else None

    def of(self, receivers: np.ndarray, senders: np.ndarray) -> np.ndarray:
        """Return the weights (m,) of some edges."""
        return self.weights[np.searchsorted(self._keys, receivers * self._base + senders)]

    @cached_property
    def _base(self) -> int:
        return 1 + int(self.exchange.senders.max(initial=0))

    @cached_property
    def _keys(self) -> np.ndarray:
        """(e,) ascending, one for each edge."""
        return self.exchange.receivers * self._base + self.exchange.senders

    def matrix(self, nodes: int) -> csr_array:
        """Return W (n, n) as a sparse matrix."""
        from scipy.sparse import csr_array, diags_array

        edges = csr_array((self.weights, (self.exchange.receivers, self.exchange.senders)), shape=(nodes, nodes))
        return csr_array(edges + diags_array(self.kept_by_receivers(np.arange(nodes))))


def metropolis(exchange: Exchange, nodes: int) -> np.ndarray:
    """Return 1 / (1 + max(d_i, d_j)) for each edge (e,): W is symmetric, whatever the degrees d (Xiao & Boyd 2004)."""
    degree = exchange.degrees(nodes)[0]
    return 1.0 / (1 + np.maximum(degree[exchange.receivers], degree[exchange.senders]))


def uniform(exchange: Exchange, nodes: int) -> np.ndarray:
    """Return 1 / (1 + d_i) for each edge (e,) to i: the plain mean over a node and those whose rows it gets."""
    return 1.0 / (1 + exchange.degrees(nodes)[0][exchange.receivers])


def shares(exchange: Exchange, nodes: int) -> np.ndarray:
    """Return 1 / (1 + d_j) for each edge (e,) from j, d_j its out-degree: equal parts for all receivers and itself."""
    return 1.0 / (1 + exchange.degrees(nodes)[1][exchange.senders])
