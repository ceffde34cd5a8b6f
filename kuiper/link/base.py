"""The interface of a link: the methods that a role calls.

Dimension letters: n nodes, k nodes of a block, m rows gathered, d parameters.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable

import numpy as np
import torch

from kuiper.link.channel import Channel
from kuiper.link.clock import Clock
from kuiper.link.gathered import Gathered, Received, Request
from kuiper.link.in_flight import Working
from kuiper.topology import Exchange

AsReceived = Callable[[], torch.Tensor]
"""Returns rows (k, d) float32 as their receivers get them: after an attack at the sender, rounding and compression."""


class Traffic:
    """Counts of bytes and rows since they were last taken; receiving threads and the event loop both add.

    Only charged channels are counted. bytes_in and bytes_out are whole frames that this link received and sent;
    rows are those that count (one per edge; a reduce: the rows of its own nodes);
    late are rows that were expected and do not count.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._moved = self._nothing()

    def add(self, **moved: int) -> None:
        """Add to bytes_in, bytes_out, rows or late."""
        with self._lock:
            for name, amount in moved.items():
                self._moved[name] += amount

    def take(self) -> dict[str, int]:
        """Return the counts by name, and begin again at zero."""
        with self._lock:
            taken, self._moved = self._moved, self._nothing()
        return taken

    @staticmethod
    def _nothing() -> dict[str, int]:
        return dict.fromkeys(("bytes_in", "bytes_out", "rows", "late"), 0)


class Link(ABC):
    """A transport and a clock for the block of nodes that one role handles.

    Attributes:
        nodes: (k,) int64, the block.
        clock: of the job.
        traffic: bytes and rows of charged channels.
        in_flight: answers that `collect` has not returned yet.
    """

    nodes: np.ndarray
    clock: Clock
    traffic: Traffic
    in_flight: Working

    def now(self) -> float:
        """Seconds since the job began, on the job's clock."""
        return self.clock.now()

    def connected(self, nodes: np.ndarray) -> np.ndarray:
        """Mask (m,) of the given nodes whose process is connected."""
        return np.ones(len(nodes), bool)

    def lost(self, nodes: np.ndarray) -> np.ndarray:
        """Mask (m,) of the given nodes whose process is lost; one that has ended in order is not."""
        return np.zeros(len(nodes), bool)

    def losses(self, nodes: np.ndarray) -> np.ndarray:
        """Return how often each of the given nodes (m,) has lost its process, and all state with it."""
        return np.zeros(len(nodes), np.int64)

    def live(self, nodes: np.ndarray) -> np.ndarray:
        """Mask (m,) of the given nodes that are connected, and available now on the virtual clock."""
        return self.connected(nodes) & self.clock.available(nodes)

    async def wait_until(self, time: float) -> None:
        """Wait for a time on the job's clock; the virtual clock jumps there."""
        await self.clock.wait_until(self.nodes, time)

    async def wait_for(self, nodes: np.ndarray, count: int) -> np.ndarray:
        """Wait until `count` of the nodes are live, or until any is where there are never so many; return them."""
        live = nodes[self.live(nodes)]
        if len(live) >= count:
            return live
        await self.wait_until(self.clock.when(nodes[self.connected(nodes)], count))
        return nodes[self.live(nodes)]

    def free(self, nodes: np.ndarray, concurrency: int) -> np.ndarray:
        """Return those of the nodes that may be asked for `collect`, where `concurrency` nodes work at once.

        On the wall clock no process gets much more than its share, so that a slow one does not hold up the others.
        """
        return np.setdiff1d(nodes, self.in_flight.working)

    def expected_seconds(self, channel: Channel, nodes: np.ndarray) -> np.ndarray:
        """Return the seconds (m,) from a request on a channel to the answer of each node, by the device profiles.

        The wall clock has none: nothing is known of a device before it answers, and 1 stands for each.
        """
        return self.clock.expected(channel, nodes)

    @abstractmethod
    async def send(
        self,
        channel: Channel,
        step: int,
        nodes: np.ndarray,
        rows: torch.Tensor,
        along: Exchange,
        columns: dict[str, np.ndarray] | None = None,
        keep: int | None = None,
    ) -> AsReceived:
        """Send the row of each node along its edges.

        On a channel with a `reply`, each receiver is asked for an answer, which the sender gathers next.

        Args:
            nodes: (k,) ascending ids of the senders, all of this block.
            rows: (k, d); not to be written to until the step after next. On a channel of layout EDGE there is one for
                each edge that begins at `nodes`, in the order of `along`. With layout SUM it is one float64 sum (1, d)
                of all nodes, for the one receiver that `along` has.
            keep: newest steps whose rows are kept for a receiver that does not read; None: all.
        Returns:
            A function that decodes the rows that were sent, for who needs them. They may be `rows` themselves. With
            layout SUM it is the sum.
        """

    @abstractmethod
    def requests(self, channel: Channel, chunk_size: int) -> AsyncIterator[Request]:
        """Iterate over the rows of a channel with a reply that this block is asked to answer, until the askers leave.

        Each goes to a cohort: nodes that are ready at one instant.
        In real time a cohort has at most `chunk_size` nodes, so that rows that are ready earlier are sent
        earlier; a newer request of the same asker replaces the rest of an older one.
        """

    @abstractmethod
    def expect(self, channel: Channel, along: Callable[[int], Exchange], first: int = 1) -> None:
        """Declare the edges on which this block gathers rows that it does not ask for: a pure function of the step.

        Args:
            first: the step of its first gather, where rows of that may come before others that it waits for.
        """

    @abstractmethod
    async def gather(
        self,
        channel: Channel,
        step: int,
        along: Exchange,
        quorum: int | None = None,
        deadline: float | None = None,
        minimum: int = 1,
    ) -> Received:
        """Wait for the rows that each node of the block receives along its edges.

        Exactly the first `quorum` rows of a receiver count (None: those of all its live senders). Later rows do
        not, even if they arrive before this process looks. Ties (one instant, or one frame) are broken by a draw
        from seed and step. Dead senders are not waited for: fewer rows than `quorum` are then taken, down to
        `minimum`. The rows are returned in node order.

        Args:
            deadline: seconds after which the gather ends with the rows that have arrived.
            minimum: fewer rows than this for a receiver is an error.
        Raises:
            QuorumLost: too few senders are alive, or arrived by the deadline.
        """

    @abstractmethod
    async def collect(self, channel: Channel, count: int, concurrency: int | None = None, oldest: int = 0) -> Gathered:
        """Wait for the first `count` answers that come, whatever the step of the model that they were made from.

        An asynchronous server (FedBuff, Nguyen et al. 2022) asks, collects, and asks others while the rest go on:

            for step in self.steps():
                working = link.in_flight.working
                free = link.free(await link.wait_for(clients, 1), concurrency)
                asked = selector.select(step, concurrency - len(working) + buffer - 1, free, seed)
                await link.send(MODEL, step, link.nodes, theta[None], along=Exchange.complete(link.nodes, asked))
                got = await link.collect(UPDATE, buffer, concurrency, oldest=step - max_staleness)
                theta = theta + weighted_mean(got.rows, 1 / np.sqrt(1 + step - got.columns[STEP]))

        The nodes that were asked begin in their order, as many at once as `concurrency` allows: the next one begins
        when another ends. Those that have not begun when others are asked never do. Only the rows that are returned are
        computed, but on the wall clock between processes: there a lost process costs its own answers, and a job that
        is resumed begins with new ones. Byzantine nodes take their time here like all others.

        Args:
            channel: of the answers, with `collected`.
            count: there are fewer, and maybe none, where nobody works any more.
            concurrency: nodes that work at once; None for all that were asked.
            oldest: answers made from the model of an earlier step do not count, and are not waited for.
        Returns:
            The rows in node order, with the column STEP, the step whose model each was made from. `missing` has the
            nodes that went offline or were lost, and those whose answer was too old.
        """

    @abstractmethod
    async def reduce(
        self, step: int, nodes: np.ndarray, rows: torch.Tensor, dtype: torch.dtype, finite: bool = False
    ) -> torch.Tensor:
        """Return the mean over the rows of all peers, (d,) float32, summed in float64 in node order.

        Every node gets the same bits, whichever processes host the nodes.

        Args:
            dtype: to which the rows are rounded before they travel.
            finite: leave out rows that are not finite when they are sent; NaN if none is left.
        """

    def charge(self, samples: float) -> None:
        """Advance the clocks of this block's nodes: each has processed so many samples."""
        self.clock.charge(self.nodes, samples)

    def times(self) -> np.ndarray:
        """(k,) float64: the time of each node of this block, in seconds on the job's clock."""
        return self.clock.times_of(self.nodes)

    def set_times(self, times: np.ndarray) -> None:
        """Continue from times that `times` returned."""
        self.clock.set_times(self.nodes, times)

    @abstractmethod
    async def meet(self, step: int) -> None:
        """Wait until every process of the job has reached this step."""

    @abstractmethod
    async def close(self, failed: bool = False) -> None:
        """Say goodbye, or that this process has failed; nothing more is sent."""
