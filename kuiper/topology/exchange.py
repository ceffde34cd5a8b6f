"""The senders and receivers of one tick: a pure function of (seed, step) that every process computes."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from kuiper._base.node_sets import among, runs


@dataclass(frozen=True)
class Exchange:
    """Directed edges sender -> receiver, sorted by receiver, then by sender, without repeats.

    Attributes:
        receivers: (e,) int64 node ids.
        senders: (e,) int64 node ids.
    """

    receivers: np.ndarray
    senders: np.ndarray

    @staticmethod
    def of(receivers: np.ndarray, senders: np.ndarray) -> Exchange:
        """Sort the edges and drop repeats: a mutual pick counts once."""
        base = 1 + senders.max(initial=0)
        return Exchange(*np.divmod(np.unique(receivers * base + senders), base))

    @staticmethod
    def between_pairs(one: np.ndarray, other: np.ndarray) -> Exchange:
        """Return the edges of pairs (e,) of nodes in both directions; a pair of a node with itself has none."""
        apart = one != other
        one, other = one[apart], other[apart]
        return Exchange.of(np.concatenate([one, other]), np.concatenate([other, one]))

    @staticmethod
    def complete(senders: np.ndarray, receivers: np.ndarray) -> Exchange:
        """Return the edges from each of `senders` to each of `receivers` (both ascending): a star, if one is single."""
        return Exchange(np.repeat(receivers, len(senders)), np.tile(senders, len(receivers)))

    @cached_property
    def back(self) -> Exchange:
        """The same edges in the other direction."""
        order = np.lexsort((self.receivers, self.senders))
        return Exchange(self.senders[order], self.receivers[order])

    @cached_property
    def transfers(self) -> int:
        """Edges between two nodes: a row to oneself does not travel."""
        return int((self.receivers != self.senders).sum())

    @cached_property
    def mutual(self) -> bool:
        """True if every edge has one in the other direction."""
        return np.array_equal(self.back.receivers, self.receivers) and np.array_equal(self.back.senders, self.senders)

    def senders_of(self, receiver: int) -> np.ndarray:
        """Return the senders of one receiver, ascending."""
        begin, end = self.receivers.searchsorted((receiver, receiver + 1)).tolist()
        return self.senders[begin:end]

    def by_receiver(self, senders: np.ndarray) -> Iterator[tuple[int, np.ndarray, slice]]:
        """Iterate over the edges that begin at `senders`: a receiver, those of them that send to it, and their edges.

        The edges are a slice of all that begin at `senders`, in their order.
        """
        edges = self.where(among(self.senders, senders))
        for receiver, part in runs(edges.receivers):
            yield receiver, edges.senders[part], part

    def to(self, receivers: np.ndarray) -> Exchange:
        """Return the edges that end at `receivers`."""
        return self.where(among(self.receivers, receivers))

    def senders_to(self, receivers: np.ndarray) -> np.ndarray:
        """Return the nodes whose rows a node of `receivers` needs, ascending."""
        return np.unique(self.to(receivers).senders)

    def where(self, mask: np.ndarray) -> Exchange:
        """Return the edges of a mask (e,)."""
        return self if mask.all() else Exchange(self.receivers[mask], self.senders[mask])

    def between(self, senders: np.ndarray, receivers: np.ndarray) -> np.ndarray:
        """Return those of `senders` whose rows a node of `receivers` needs, ascending."""
        wanted = among(self.receivers, receivers) & among(self.senders, senders)
        return np.unique(self.senders[wanted])

    def degrees(self, nodes: int) -> tuple[np.ndarray, np.ndarray]:
        """(in, out) degree of nodes 0..nodes-1."""
        return (np.bincount(self.receivers, minlength=nodes), np.bincount(self.senders, minlength=nodes))
