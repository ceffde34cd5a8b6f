"""The topology of a job of peers: the exchange of each step with its weights, a pure function of (seed, step)."""

from collections.abc import Sequence
from functools import lru_cache

import numpy as np

from kuiper.topology.exchange import Exchange
from kuiper.topology.graphs import complete
from kuiper.topology.limits import check_size
from kuiper.topology.mixing import Mixing, metropolis, shares, uniform
from kuiper.topology.offered import Graph, call, changes

METROPOLIS, UNIFORM, LAZY, GIVEN = "metropolis", "uniform", "lazy", "given"
"""Weights of edges: 1 / (1 + max(d_i, d_j)), 1 / (1 + d_i), half of these, or those of the graph itself."""


class Topology:
    """A graph, and the weights on its edges.

    Args:
        graph: makes the edges of n nodes, see `kuiper.topology.offered`; one with a parameter `step` changes.
        nodes: n.
        seed: of the job.
        weights: METROPOLIS, UNIFORM, LAZY or GIVEN. LAZY halves the first, or the second where edges have one
            direction: W becomes (I + W) / 2, whose eigenvalues are not negative.

    Attributes:
        changes: True if the edges are others at other steps.
        is_complete: True if every node has an edge to every other one. Then the edges are made only if they are needed:
            a method that draws one peer of 10,000 does without 10^8 edges.
        is_inline: True for `kuiper.topology.own_graph.OwnTopology`.
    """

    is_inline = False

    def __init__(self, graph: Graph, nodes: int, seed: int, weights: str = METROPOLIS) -> None:
        check_size(nodes)
        self._graph = graph
        self.nodes = nodes
        self.seed = seed
        self.weights = weights
        self.changes = changes(graph)
        self.is_complete = getattr(graph, "func", graph) is complete
        self._made = lru_cache(maxsize=8 if self.changes else 1)(self._make)
        self._mixing = lru_cache(maxsize=8 if self.changes else 1)(self._weighted)
        self._shares = lru_cache(maxsize=8 if self.changes else 1)(self._shared)

    def exchange(self, step: int) -> Exchange:
        """Return the edges of a step, from 1."""
        return self._made(self._key(step)).exchange

    def mixing(self, step: int) -> Mixing:
        """Return W of a step: what each node gives to the rows that it receives."""
        return self._mixing(self._key(step))

    def shares(self, step: int) -> Mixing:
        """Return P of a step: the parts in which each sender divides its row; the columns sum to 1."""
        return self._shares(self._key(step))

    def _key(self, step: int) -> int:
        return step if self.changes else 1

    def _make(self, step: int) -> Mixing:
        """Return the edges with the weights that the graph itself has; 1 each where it has none."""
        made = call(self._graph, self.nodes, self.seed, step)
        return made if isinstance(made, Mixing) else Mixing(made, np.ones(len(made.senders)))

    def _weighted(self, step: int) -> Mixing:
        given = self._made(step)
        exchange = given.exchange
        if self.weights == GIVEN:
            return given
        if self.weights == UNIFORM or not exchange.mutual:
            weights = uniform(exchange, self.nodes)
        else:
            weights = metropolis(exchange, self.nodes)
        return Mixing(exchange, weights / 2 if self.weights == LAZY else weights)

    def _shared(self, step: int) -> Mixing:
        mixing = self._mixing(step)
        if self.weights in (GIVEN, METROPOLIS, LAZY) and mixing.exchange.mutual:
            return mixing  # symmetric, so that its columns sum to 1 as well
        halved = 2 if self.weights == LAZY else 1
        return Mixing(mixing.exchange, shares(mixing.exchange, self.nodes) / halved)

    def most_attackers(self, byzantine: Sequence[int] | np.ndarray) -> int:
        """Return the most Byzantine nodes that send to one honest node.

        In a graph that changes, they may come to be all neighbours of a node.
        """
        if self.is_complete:
            return len(byzantine)
        if self.changes:
            degree = max(self.exchange(step).degrees(self.nodes)[0].max() for step in self.steps_of_union())
            return min(len(byzantine), int(degree))
        edges = self.exchange(1)
        attacked = edges.receivers[np.isin(edges.senders, byzantine) & ~np.isin(edges.receivers, byzantine)]
        return int(np.bincount(attacked, minlength=1).max())

    def poorly_connected(self, byzantine: Sequence[int], least: int, heaviest: int) -> list[int]:
        """Return the honest nodes that have an honest neighbour, and never enough neighbours.

        Enough are at least `least`, of which the `heaviest` have at most half of the weight.
        """
        is_honest = ~np.isin(np.arange(self.nodes), byzantine)
        has_honest, has_enough = np.zeros((2, self.nodes), bool)
        for step in self.steps_of_union():
            edges, weights = self.exchange(step), self.mixing(step).weights
            order = np.lexsort((-weights, edges.receivers))
            receivers = edges.receivers[order]
            is_heavy = np.arange(len(order)) - np.searchsorted(receivers, receivers) < heaviest
            surplus = np.bincount(receivers, np.where(is_heavy, -1, 1) * weights[order], self.nodes)
            has_enough |= (edges.degrees(self.nodes)[0] >= least) & (surplus > -1e-9)
            has_honest[edges.receivers[is_honest[edges.senders]]] = True
        return np.flatnonzero(is_honest & has_honest & ~has_enough).tolist()

    def steps_of_union(self) -> Sequence[int]:
        """Return the steps whose edges together must connect the nodes: one, or many of a changing graph."""
        return range(1, 2 + 8 * self.nodes.bit_length() if self.changes else 2)
