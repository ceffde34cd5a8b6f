"""The local transport: every node in one process, and all nodes of one kind in one block.

On the virtual clock arrival times are known before anything is computed, so a gather first picks
the rows that count, and asks the nodes for those only.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from dataclasses import replace

import numpy as np
import torch

from kuiper.aggregation.sums import finite_rows, ordered_mean
from kuiper.attacks.adversary import Adversary
from kuiper.link.base import AsReceived, Link, Traffic
from kuiper.link.channel import EDGE, NODE, SUM, Channel
from kuiper.link.choice import first_of_each
from kuiper.link.chooser import Chooser
from kuiper.link.clock import Clock, VirtualClock
from kuiper.link.gathered import Gathered, Received, Request, Tamper
from kuiper.link.mesh.wire import frame_bytes, node_bytes
from kuiper.topology import Exchange

ANY = -1
"""Instead of a receiver, of rows that are for any."""
_NEVER = np.empty(0)


class Switchboard:
    """The clock and the messages that the links of one process share.

    Args:
        workers: n, nodes 0..n-1.
        others: the servers, or the observer: nodes n, n + 1, ...
    """

    def __init__(self, workers: int, adversary: Adversary, clock: Clock, others: int = 1) -> None:
        self.adversary = adversary
        self.clock = clock
        self.requests: dict[int, asyncio.Queue[Request | None]] = defaultdict(asyncio.Queue)
        """By the number of the channel."""
        self.over = False
        """True once nobody asks any more."""
        self.sent: dict[tuple[int, int, int], asyncio.Future[Gathered]] = defaultdict(
            lambda: asyncio.get_running_loop().create_future()
        )
        """By channel, step and receiver."""
        self.departed: dict[tuple[int, int], np.ndarray] = {}
        """By channel and step, when the row of each node left, if it was not asked for."""
        self.answers: set[int] = set()
        """Numbers of the channels on which nodes answer."""
        self._blocks = np.arange(workers, workers + others), np.arange(workers)

    def links(self) -> tuple[LocalLink, LocalLink]:
        """Return the link of the servers or the observer, and that of the workers."""
        others, workers = (LocalLink(self, nodes) for nodes in self._blocks)
        return others, workers

    async def take(self, channel: Channel, step: int, receiver: int = ANY) -> Gathered:
        """Wait for a message, and remove it."""
        key = (channel.number, step, receiver)
        message = await self.sent[key]
        del self.sent[key]
        return message


class LocalLink(Link):
    """The link of all nodes of one kind, within one process."""

    def __init__(self, switchboard: Switchboard, nodes: np.ndarray) -> None:
        self.nodes = nodes
        self.traffic = Traffic()
        self._switchboard = switchboard
        self._adversary = switchboard.adversary
        self.clock = switchboard.clock
        self._virtual = switchboard.clock if isinstance(switchboard.clock, VirtualClock) else None
        self._chooser = Chooser(nodes, self._virtual, self._adversary, self.traffic, self.connected, self._computed)
        self.in_flight = self._chooser.in_flight
        self._own: dict[int, tuple[np.ndarray, AsReceived]] = {}
        """By channel among equals, the nodes of this block and the rows that they sent last."""

    async def requests(self, channel: Channel, chunk_size: int) -> AsyncIterator[Request]:
        queue = self._switchboard.requests[channel.number]
        if not self._switchboard.over or not queue.empty():
            while (request := await queue.get()) is not None:
                yield request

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
        senders = along.senders[np.isin(along.senders, nodes)] if channel.layout == EDGE else nodes
        if channel.charged:
            if channel.layout != SUM:
                rows = self._adversary.of(channel.sender).leaving(senders, rows, step)
            self.traffic.add(bytes_out=along.transfers * node_bytes(channel))
        rows = channel.decoded(channel.encoded(rows, senders, step), senders, step, rows.device)
        if channel.reply is not None:
            self._switchboard.answers.add(channel.reply.number)
            self._chooser.ask(channel, step, nodes, rows, along)
            return lambda: rows
        if self._virtual and channel.charged and channel.number not in self._switchboard.answers:
            self._switchboard.departed[channel.number, step] = self._virtual.times.copy()
        if channel.among_equals and channel.layout == NODE:
            self._own[channel.number] = (nodes, lambda: rows)
        if channel.layout == EDGE:
            for receiver, senders, edges in along.by_receiver(nodes):
                own = {name: column[edges] for name, column in (columns or {}).items()}
                self._switchboard.sent[channel.number, step, receiver].set_result(Gathered(senders, rows[edges], own))
        else:
            receiver = int(along.receivers[0]) if channel.to_one else ANY
            message = Gathered(nodes, rows, columns or {})
            self._switchboard.sent[channel.number, step, receiver].set_result(message)
        if not channel.among_equals:
            await asyncio.sleep(0)  # let its receivers take it now: peers do not run ahead of their observer
        return lambda: rows

    def expect(self, channel: Channel, along: Callable[[int], Exchange], first: int = 1) -> None:
        """Do nothing: rows that are sent here are already in memory."""

    async def gather(
        self,
        channel: Channel,
        step: int,
        along: Exchange,
        quorum: int | None = None,
        deadline: float | None = None,
        minimum: int = 1,
    ) -> Received:
        if self._chooser.asked(channel):
            return await self._chooser.gather(channel, quorum, deadline, minimum)
        return await self._along(channel, step, along, quorum, deadline, minimum)

    async def collect(self, channel: Channel, count: int, concurrency: int | None = None, oldest: int = 0) -> Gathered:
        return await self._chooser.collect(channel, count, concurrency, oldest)

    async def _computed(
        self, model: Channel, step: int, nodes: np.ndarray, row: torch.Tensor, asker: int, minimum: int
    ) -> Gathered:
        assert model.reply is not None
        if not len(nodes):
            return Gathered.none(model.reply)
        self._switchboard.requests[model.number].put_nowait(Request(step, asker, nodes, row))
        return await self._switchboard.take(model.reply, step, asker)

    async def _along(
        self,
        channel: Channel,
        step: int,
        along: Exchange,
        quorum: int | None,
        deadline: float | None,
        minimum: int,
    ) -> Received:
        """Wait for the rows that the senders send by themselves, and choose those that count for each receiver."""
        adversary, edges = self._adversary.of(channel.sender), along.to(self.nodes)
        apart = {}
        if channel.layout == EDGE:
            receivers = np.unique(edges.receivers).tolist()
            apart = {node: await self._switchboard.take(channel, step, node) for node in receivers}
        message = Gathered.none(channel) if channel.layout == EDGE else await self._switchboard.take(channel, step)
        departed = self._switchboard.departed.pop((channel.number, step), _NEVER)
        counts, in_time = edges, None
        if channel.charged and (self._virtual or quorum is not None):  # what is not charged has all arrived
            in_time = first_of_each(self._virtual, adversary, channel, step, departed, edges, quorum, deadline, minimum)
            counts = edges.where(in_time)
        if not channel.charged:
            return Received(message, counts)
        arrived = len(counts.senders)
        late = len(edges.senders) - arrived
        self.traffic.add(bytes_in=edges.transfers * frame_bytes(channel, 1), rows=arrived, late=late)
        if apart:
            there = {node: got.only(np.isin(got.nodes, counts.senders_of(node))) for node, got in apart.items()}
            arriving = {node: adversary.arriving(node, got.nodes, got.rows, step) for node, got in there.items()}
            return Received(message, counts, apart={node: replace(there[node], rows=arriving[node]) for node in there})
        own = self._own.get(channel.number)
        return Received(message, counts, tampering(adversary, step, own), in_time=in_time)

    async def reduce(
        self, step: int, nodes: np.ndarray, rows: torch.Tensor, dtype: torch.dtype, finite: bool = False
    ) -> torch.Tensor:
        left = self._adversary.leaving(nodes, rows, step).to(dtype).float()
        mean = ordered_mean(left, finite_rows(left) if finite else None)
        if self._virtual:
            self._virtual.all_reduce(rows.shape[1] * dtype.itemsize, nodes)
        moved = (len(nodes) - 1) * rows.shape[1] * (dtype.itemsize + mean.element_size())
        self.traffic.add(bytes_in=moved, bytes_out=moved, rows=len(nodes))
        return mean

    async def meet(self, step: int) -> None:
        """Return at once: all nodes are in this process."""

    async def close(self, failed: bool = False) -> None:
        self._switchboard.over = True
        for queue in self._switchboard.requests.values():
            queue.put_nowait(None)


def tampering(adversary: Adversary, step: int, own: tuple[np.ndarray, AsReceived] | None) -> Tamper | None:
    """Return an omniscient attack on the receivers of an exchange; None without one.

    Args:
        adversary: of the senders.
        own: the nodes (k,) of a block among equals, and the rows that they send themselves; None where senders
            and receivers are of different kinds.
    """
    if own is None:
        if adversary.acts_on != "gather":
            return None
        return lambda receiver, senders, rows: adversary.arriving(receiver, senders, rows, step)
    if adversary.acts_on not in ("gather", "neighbours"):
        return None
    index_of, rows_of_own = {int(node): index for index, node in enumerate(own[0])}, own[1]()

    def tamper(receiver: int, senders: np.ndarray, received: torch.Tensor) -> torch.Tensor:
        return adversary.at_receiver(receiver, rows_of_own[index_of[receiver]], senders, received)

    return tamper
