"""The link of a process on the mesh: the interface of the local link, over real sockets."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial

import numpy as np
import torch

from kuiper import random
from kuiper.aggregation.sums import finite_rows, ordered_mean
from kuiper.attacks.adversary import Adversary
from kuiper.errors import QuorumLost
from kuiper.link.base import AsReceived, Link, Traffic
from kuiper.link.channel import EDGE, NODE, STEP, SUM, Channel
from kuiper.link.choice import TIE
from kuiper.link.chooser import Chooser
from kuiper.link.clock import Clock, VirtualClock, WallClock
from kuiper.link.gathered import Gathered, Received, Request
from kuiper.link.local import ANY, tampering
from kuiper.link.mesh.attendance import Attendance, FailurePolicy, Notify
from kuiper.link.mesh.collected import CollectedMailbox
from kuiper.link.mesh.mailbox import Mailbox
from kuiper.link.mesh.newest import NewestMailbox
from kuiper.link.mesh.peers import LEFT, Mesh
from kuiper.link.mesh.wire import Header, byte_view, frame_bytes, node_bytes
from kuiper.link.placement import Placement
from kuiper.link.requests import Requests
from kuiper.link.sent_rows import Content, SentRows
from kuiper.roles import OBSERVER, SERVER, WORKER
from kuiper.topology import Exchange

OFFER = Channel("offer", 300, 0, sender=None, receiver=None, columns=tuple("abcd"), charged=False)
ANSWER = replace(OFFER, name="answer", number=301)
CONSULT = (OFFER, ANSWER)
"""Channels of `RemoteLink.consult`: from every process to process 0, and back to all."""
_REASON_SECONDS = 1.0
"""How long a process that has lost its quorum waits for the news that process 0 was lost first."""
_NAMED = 3
"""Lost processes that an error names."""


def reduce_channels(width: int, processes: int, dtype: torch.dtype) -> tuple[Channel, Channel]:
    """Return the two channels of a reduce over `processes` processes: parts of rows, parts of the mean."""
    part = -(-width // processes)
    parts = Channel("reduce", 200, part, WORKER, WORKER, dtype=dtype)
    return parts, Channel("reduced", 201, part, WORKER, WORKER)


class RemoteLink(Link):
    """Send and gather over a mesh.

    Args:
        rank: of this process.
        placement: the nodes of every rank.
        notify: called with (event, **values) for what a user should know.
        device: of the role's rows; they travel from and to the memory of the CPU.
        failures: the policy for lost processes.
        idle: send a request for no node to processes none of whose nodes are asked, so that they know which steps are
            over; for nodes with state of their own.
        clock: None for the wall clock. The only server of a job may have a virtual one: then times, bytes and the rows
            that count are those of a simulation. Each process is asked for the rows that count, however long they
            really take.

    Attributes:
        mesh: the sockets; set before the first method is called.
    """

    def __init__(
        self,
        rank: int,
        placement: Placement,
        channels: Sequence[Channel],
        adversary: Adversary,
        notify: Notify,
        device: torch.device,
        failures: FailurePolicy | None = None,
        idle: bool = False,
        clock: Clock | None = None,
    ) -> None:
        self.nodes = placement.blocks[rank]
        self.traffic = Traffic()
        self.mesh: Mesh
        self._rank = rank
        self._idle = idle
        self._placement = placement
        self._adversary = adversary
        self._notify = notify
        self._device = device
        self._attendance = Attendance(placement, notify, failures or FailurePolicy())
        self.clock = clock or WallClock()
        self._chooser = None
        if isinstance(clock, VirtualClock):
            self._chooser = Chooser(self.nodes, clock, adversary, self.traffic, self.connected, self._computed)
            self.in_flight = self._chooser.in_flight
        self._channels = {c.number: c for c in channels}
        role = placement.roles[rank]
        keys = partial(random.keys, adversary.seed, TIE)
        self._mailboxes = {
            (c.number, receiver): self._mailbox_type(c)(c, self.connected, keys)
            for c in channels
            if c.reply is None and c.receiver in (role, None)
            for receiver in (self.nodes.tolist() if c.to_one else (ANY,))
        }
        for mailbox in self._mailboxes.values():
            if isinstance(mailbox, CollectedMailbox):
                self.in_flight = mailbox
        self._requests = {c.number: Requests(c) for c in channels if c.reply is not None}
        self._asked: dict[int, SentRows] = {}
        """By the number of the channel of the answers."""
        self._own: dict[int, tuple[np.ndarray, AsReceived]] = {}
        """By channel among equals, the nodes of this block and the rows that they sent last."""

    @property
    def _blocks(self) -> tuple[np.ndarray, ...]:
        return self._attendance.blocks

    def _mailbox_type(self, channel: Channel) -> type[Mailbox]:
        if channel.collected and self._chooser is None:
            return CollectedMailbox
        return NewestMailbox if channel.newest else Mailbox

    # -- called by the mesh, in a peer's receiving thread -----------------------------------

    def buffers(
        self, sender: int, header: Header, nodes: np.ndarray, columns: np.ndarray | None
    ) -> list[memoryview] | None:
        channel = self._channels[header.channel]
        if channel.reply is not None:
            return [byte_view(self._requests[channel.number].buffer(header.other))]
        views = self._mailbox(channel, header.other).buffers(header, _senders(channel, header, nodes))
        if views is None:  # a late row has been transferred all the same
            self._charge(header)
        return views

    def arrived(self, sender: int, header: Header, nodes: np.ndarray, columns: np.ndarray | None) -> None:
        self._charge(header)
        channel = self._channels[header.channel]
        if channel.reply is not None:
            self._requests[channel.number].put(header.step, header.other, nodes.astype(np.int64))
        else:
            mailbox = self._mailbox(channel, header.other)
            mailbox.arrived(header, _senders(channel, header, nodes), columns)

    def _mailbox(self, channel: Channel, receiver: int) -> Mailbox:
        return self._mailboxes[channel.number, receiver if channel.to_one else ANY]

    def _charge(self, header: Header) -> None:
        """Count the bytes of a received frame, also of one that is thrown away."""
        channel = self._channels[header.channel]
        if channel.charged and self._chooser is None:
            self.traffic.add(bytes_in=frame_bytes(channel, header.nodes))

    def joined(self, rank: int, attempt: int) -> None:
        self._attendance.joined(rank, attempt)
        self._wake()

    def gone(self, rank: int, reason: str) -> None:
        for mailbox in self._mailboxes.values():
            mailbox.forget(self._blocks[rank])
        if not self._attendance.gone(rank, reason):
            return
        if rank == 0 and reason != LEFT:
            self._end_requests(reason)
        elif not self._attendance.alive[self._placement.ranks(SERVER, OBSERVER)].any():
            self._end_requests(None)
        self._wake()

    def barred(self, rank: int, reason: str) -> None:
        self._attendance.barred(rank, reason)
        self._wake()

    def _end_requests(self, reason: str | None) -> None:
        for requests in self._requests.values():
            requests.end(reason)

    def _wake(self) -> None:
        for mailbox in self._mailboxes.values():
            mailbox.wake()

    def connected(self, nodes: np.ndarray) -> np.ndarray:
        """Mask (m,) of the nodes whose process is connected.

        On the virtual clock also of those whose process may rejoin: the moment of a death decides nothing.
        """
        return self._attendance.live(nodes) if self._chooser is None else self._attendance.expected(nodes)

    def lost(self, nodes: np.ndarray) -> np.ndarray:
        return np.isin(self._attendance.rank_of[nodes], list(self._attendance.lost()))

    def losses(self, nodes: np.ndarray) -> np.ndarray:
        return self._attendance.losses[nodes]

    def live(self, nodes: np.ndarray) -> np.ndarray:
        self._reassign()
        return super().live(nodes)

    def _reassign(self) -> bool:
        """Give the nodes of processes that are gone for good to the others; return False if that is not possible."""
        moved = self._attendance.reassign()
        if moved is None:
            return False
        if len(moved):
            for mailbox in self._mailboxes.values():
                mailbox.forget(moved)
            for rank, block in enumerate(self._blocks):
                self.mesh.blocks[rank] = block.astype(np.uint32)
        return True

    # -- the link ---------------------------------------------------------------------------

    def start(self) -> None:
        """Begin the clock, once all processes have joined."""
        self.set_times(np.zeros(len(self.nodes)))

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
            rows = self._adversary.of(channel.sender).leaving(senders, rows, step)
        rows = channel.encoded(rows, senders, step)
        received = partial(channel.decoded, rows, senders, step, self._device)
        if channel.among_equals and channel.layout == NODE:
            self._own[channel.number] = (nodes, received)
        rows = rows.cpu()  # once, not once per process
        table = np.stack([columns[name] for name in channel.columns], axis=1) if columns else None
        sent = SentRows(channel, step, nodes, rows, along, table)
        if channel.reply is None:
            self._reach(channel, step)
            self._send_to(self._connected_ranks(), sent, 1 if channel.newest else keep)
            return received
        self._attendance.readmit(step)
        if self._chooser is not None:
            self.traffic.add(bytes_out=along.transfers * node_bytes(channel))
            self._chooser.ask(channel, step, nodes, rows, along)
        elif channel.reply.collected:  # `collect` sends them
            self._asked[channel.reply.number] = sent
            self._mailbox(channel.reply, int(nodes[0])).ask(step, along.receivers)
        else:
            self._ask(sent)
        return received

    def _ask(self, sent: SentRows) -> None:
        """Send rows that are to be answered."""
        channel, back = sent.channel, sent.along.back
        assert channel.reply is not None
        for node in sent.nodes.tolist():
            self._mailbox(channel.reply, node).ask(sent.step, back.senders_of(node))
        self._asked[channel.reply.number] = sent
        self._send_to(self._connected_ranks(), sent, keep=1)
        if self._idle:
            busy = self._attendance.rank_of[sent.along.receivers]
            nobody = Content(sent.nodes[:0], sent.rows, other=int(sent.nodes[0]))
            for rank in np.setdiff1d(self._placement.ranks(WORKER), busy).tolist():
                if self._attendance.alive[rank]:
                    self._post(rank, channel, sent.step, nobody, keep=1)

    def _connected_ranks(self) -> list[int]:
        return np.flatnonzero(self._attendance.alive).tolist()

    def _send_to(self, ranks: Iterable[int], sent: SentRows, keep: int | None) -> None:
        """Send rows to those processes that host some of their receivers."""
        for rank in ranks:
            if self._placement.roles[rank] == sent.channel.receiver:
                for content in sent.frames(self._blocks[rank]):
                    self._deliver(rank, sent.channel, sent.step, content, keep)

    def _deliver(self, rank: int, channel: Channel, step: int, content: Content, keep: int | None = None) -> None:
        """Post a frame, or put its rows where they would arrive if the receivers are in this process."""
        nodes, rows, columns, other = content
        if rank != self._rank:
            self._post(rank, channel, step, content, keep)
        elif channel.reply is not None:
            requests = self._requests[channel.number]
            requests.buffer(other).copy_(rows[0])
            requests.put(step, other, nodes)
        else:
            senders = np.array([other]) if channel.shared else nodes
            self._mailbox(channel, other).put(step, senders, rows.cpu(), columns)

    def _rejoin_deadline(self, asked: SentRows | None) -> float:
        """Send the request of this step to processes that have rejoined.

        Returns:
            Until when others may rejoin, in seconds of the monotonic clock.
        """
        if asked is None:
            return 0.0
        self._send_to(sorted(self._attendance.readmit(asked.step)), asked, keep=1)
        return max(self._attendance.may_return().values(), default=0.0)

    async def requests(self, channel: Channel, chunk_size: int) -> AsyncIterator[Request]:
        requests = self._requests[channel.number]
        while (request := await requests.next()) is not None:
            row = channel.decoded(request.row[None], np.array([request.asker]), request.step, self._device)[0]
            for start in range(0, max(len(request.nodes), 1), chunk_size):
                if start and requests.newer(request.asker):
                    break  # it does not wait for the rest
                yield Request(request.step, request.asker, request.nodes[start : start + chunk_size], row)

    def expect(self, channel: Channel, along: Callable[[int], Exchange], first: int = 1) -> None:
        if (channel.number, ANY) in self._mailboxes:
            self._mailboxes[channel.number, ANY].expect(lambda step: along(step).senders_to(self.nodes))
        for node in self.nodes.tolist() if channel.to_one else ():
            self._mailboxes[channel.number, node].expect(partial(_senders_to_one, along, node))
        self._reach(channel, first)

    def _reach(self, channel: Channel, step: int) -> None:
        for receiver in self.nodes.tolist() if channel.to_one else (ANY,):
            if (channel.number, receiver) in self._mailboxes:
                self._mailboxes[channel.number, receiver].reach(step)

    async def gather(
        self,
        channel: Channel,
        step: int,
        along: Exchange,
        quorum: int | None = None,
        deadline: float | None = None,
        minimum: int = 1,
    ) -> Received:
        if self._chooser is not None and self._chooser.asked(channel):
            return await self._chooser.gather(channel, quorum, deadline, minimum)
        if channel.to_one:
            return await self._gather_apart(channel, step, along, quorum, deadline, minimum)
        own = self._own.get(channel.number)
        gathered = await self._gathered(channel, ANY, step, quorum, deadline, minimum)
        edges = along.to(self.nodes)
        counts = edges.where(np.isin(edges.senders, gathered.nodes))
        if not channel.charged:
            return Received(gathered, counts)
        self.traffic.add(rows=len(counts.senders), late=len(edges.senders) - len(counts.senders))
        return Received(gathered, counts, tampering(self._adversary.of(channel.sender), step, own))

    def free(self, nodes: np.ndarray, concurrency: int) -> np.ndarray:
        if self._chooser is None:
            rank_of, processes = self._attendance.rank_of, len(self._connected_ranks()) - 1
            working = np.bincount(rank_of[self.in_flight.working], minlength=len(self._blocks))
            nodes = nodes[working[rank_of[nodes]] * processes < concurrency]
        return super().free(nodes, concurrency)

    async def collect(self, channel: Channel, count: int, concurrency: int | None = None, oldest: int = 0) -> Gathered:
        if self._chooser is not None:
            return await self._chooser.collect(channel, count, concurrency, oldest)
        [server], asked = self.nodes.tolist(), self._asked[channel.number]
        mailbox = self._mailbox(channel, server)
        assert isinstance(mailbox, CollectedMailbox)

        def begin(nodes: np.ndarray) -> None:
            sent = replace(asked, along=Exchange.complete(self.nodes, np.sort(nodes)))
            self._send_to(self._connected_ranks(), sent, keep=None)

        def rejoin_deadline() -> float:
            return max(self._attendance.may_return().values(), default=0.0)

        try:
            got = await mailbox.collect(count, concurrency, oldest, begin, rejoin_deadline)
        except QuorumLost as error:
            raise QuorumLost("; ".join([error.message, *self._lost_processes()]), error.remedy) from None
        if not len(got.nodes):  # the caller asks again, maybe processes that have rejoined
            self._attendance.readmit(asked.step)
        self.traffic.add(rows=len(got.nodes), late=got.late)
        rows = channel.decoded(got.rows, got.nodes, got.columns.get(STEP, asked.step), self._device)
        adversary = self._adversary.of(channel.sender)
        return replace(got, rows=adversary.arriving(server, got.nodes, rows, asked.step, shared=False))

    async def _computed(
        self, model: Channel, step: int, nodes: np.ndarray, row: torch.Tensor, asker: int, minimum: int
    ) -> Gathered:
        """Ask nodes and wait for all their answers, however long that really takes; lost processes send none."""
        assert model.reply is not None
        parts: list[Gathered] = []
        left = nodes
        while len(left):
            self._ask(SentRows(model, step, self.nodes, row[None], Exchange.complete(self.nodes, left), None))
            again = False
            try:
                part = await self._gathered(model.reply, asker, step, minimum=len(left))
            except QuorumLost:
                part = await self._gathered(model.reply, asker, step, minimum=0)
                again = self._reassign()
                if not again and len(part.nodes) < minimum:
                    raise
            parts.append(replace(part, rows=part.rows.clone()) if again else part)  # the mailbox reuses its memory
            left = np.setdiff1d(left, part.nodes) if again else left[:0]
        return Gathered.joined(parts or [Gathered.none(model.reply)], summed=model.reply.layout == SUM)

    async def _gather_apart(
        self, channel: Channel, step: int, along: Exchange, quorum: int | None, deadline: float | None, minimum: int
    ) -> Received:
        """Gather the rows that were made for each node of this block alone, within one deadline."""
        adversary, begun, left = self._adversary.of(channel.sender), self.now(), deadline
        received: dict[int, Gathered] = {}
        for node in np.intersect1d(self.nodes, along.receivers).tolist():
            if deadline is not None and received:
                left = max(0.0, deadline - (self.now() - begun))
            got = await self._gathered(channel, node, step, quorum, left, minimum)
            self.traffic.add(rows=len(got.nodes), late=got.late)
            received[node] = replace(got, rows=adversary.arriving(node, got.nodes, got.rows, step, shared=False))
        return Received(next(iter(received.values()), Gathered.none(channel)), along, apart=received)

    async def _gathered(
        self,
        channel: Channel,
        receiver: int,
        step: int,
        quorum: int | None = None,
        deadline: float | None = None,
        minimum: int = 1,
    ) -> Gathered:
        """Gather without counting the rows as traffic, and without attacks."""
        mailbox, rejoin = self._mailboxes[channel.number, receiver], self._asked.get(channel.number)
        try:
            gathered, missing = await mailbox.gather(
                step, quorum, deadline, minimum, partial(self._rejoin_deadline, rejoin)
            )
        except QuorumLost as error:
            if self._rank and await asyncio.to_thread(self._attendance.first_lost.wait, _REASON_SECONDS):
                self.live(self.nodes)  # raises: the others have ended because process 0 has
            raise QuorumLost("; ".join([error.message, *self._lost_processes()]), error.remedy) from None
        if len(missing):
            self._notify("late", step=step, nodes=missing.tolist(), deadline=deadline)
        steps = gathered.columns.get(STEP, step)  # of a channel whose newest rows count
        return replace(gathered, rows=channel.decoded(gathered.rows, gathered.nodes, steps, self._device))

    def _lost_processes(self) -> list[str]:
        """Return a sentence for each lost process, with the reason."""
        lost = [f"{self.mesh.names[rank]} {reason}" for rank, reason in sorted(self._attendance.lost().items())]
        return [*lost[:_NAMED], f"and {len(lost) - _NAMED} more"] if len(lost) > _NAMED else lost

    async def reduce(
        self, step: int, nodes: np.ndarray, rows: torch.Tensor, dtype: torch.dtype, finite: bool = False
    ) -> torch.Tensor:
        """Reduce-scatter, then all-gather: each process averages its part of the columns.

        A row that is not finite travels as NaN in every column, so that every part leaves it out.
        """
        rows = self._adversary.leaving(nodes, rows, step).to(dtype)
        if finite:
            rows = torch.where(rows.isfinite().all(1, keepdim=True), rows, math.nan)
        workers = self._placement.ranks(WORKER)
        parts, means = reduce_channels(rows.shape[1], len(workers), dtype)
        summed = self._placement.nodes_of(WORKER)
        leaders = np.array([self._blocks[rank][0] for rank in workers])
        self._mailboxes[parts.number, ANY].expect(lambda _: summed)
        self._mailboxes[means.number, ANY].expect(lambda _: leaders)
        padded = torch.nn.functional.pad(rows, (0, parts.width * len(workers) - rows.shape[1]))
        for index, rank in enumerate(workers):
            part = padded[:, index * parts.width : (index + 1) * parts.width].contiguous()
            self._deliver(rank, parts, step, Content(nodes, part))
        mine = await self._gathered(parts, ANY, step, minimum=len(summed))
        mean = ordered_mean(mine.rows, finite_rows(mine.rows) if finite else None)[None]
        for rank in workers:
            self._deliver(rank, means, step, Content(nodes[:1], mean))
        reduced = await self._gathered(means, ANY, step, minimum=len(leaders))
        self.traffic.add(rows=len(nodes))
        return reduced.rows.reshape(-1)[: rows.shape[1]].clone()

    async def meet(self, step: int) -> None:
        """Wait until every process has reached this step.

        A restarted peer that all are connected to takes part from the next one on, and learns so by `rejoin`.
        """

        def choose(offers: dict[int, list[float]]) -> list[float]:
            ranks = {returned for _, returned, *_ in offers.values()}
            return [step, ranks.pop() if len(ranks) == 1 else 0]

        _, returned, *_ = await self.consult(step + 1, [step, self._attendance.returned], choose)  # 1: at the start
        if returned:
            self._attendance.readmit(step + 1, int(returned))
            if not self._rank:
                self._tell(int(returned), ANSWER, 1, [step, self.now()])
                self.mesh.settle(int(returned))

    async def rejoin(self) -> tuple[int, float]:
        """Wait until the others let this restarted peer take part; return the step that they have reached, and when."""
        step, now, *_ = await self._answer(1)
        return int(step), now

    async def consult(
        self, number: int, numbers: Sequence[float], answer: Callable[[dict[int, list[float]]], Sequence[float]]
    ) -> list[float]:
        """Send up to four numbers to process 0, from every live process; it sends one answer to all.

        Args:
            number: of the consultation: later ones have larger numbers.
            numbers: those of this process.
            answer: used on process 0: the numbers by rank -> the answer.
        """
        leaders = np.array(sorted(block[0] for block in self._blocks[1:]))
        self._mailboxes[OFFER.number, ANY].expect(lambda _: leaders)
        if self._rank:
            self._tell(0, OFFER, number, numbers)
            return await self._answer(number)
        offers = await self._gathered(OFFER, ANY, number)
        table = np.stack(list(offers.columns.values()), axis=1).tolist()
        reply = answer(dict(zip(self._attendance.rank_of[offers.nodes].tolist(), table, strict=True)))
        for rank in np.flatnonzero(self._attendance.alive)[1:].tolist():
            self._tell(rank, ANSWER, number, reply)
        return _padded(reply)

    def _tell(self, rank: int, channel: Channel, number: int, values: Sequence[float]) -> None:
        table = np.array([_padded(values)])
        self._post(rank, channel, number, Content(self.nodes[:1], torch.empty(1, 0), table))

    async def _answer(self, number: int) -> list[float]:
        self._mailboxes[ANSWER.number, ANY].expect(lambda _: self._blocks[0][:1])
        answered = await self._gathered(ANSWER, ANY, number)
        return [float(column[0]) for column in answered.columns.values()]

    async def wait_for_first(self) -> None:
        """Take no more rows, and wait until process 0 has left or is lost; that one does not wait."""
        for mailbox in self._mailboxes.values():
            mailbox.shut()
        await asyncio.to_thread(self.mesh.wait_gone, 0)

    async def close(self, failed: bool = False) -> None:
        for mailbox in self._mailboxes.values():
            mailbox.shut()
        await asyncio.to_thread(self.mesh.close, failed)

    def _post(self, rank: int, channel: Channel, step: int, content: Content, keep: int | None = None) -> None:
        nodes, rows, columns, other = content
        if channel.charged and self._chooser is None:
            self.traffic.add(bytes_out=frame_bytes(channel, len(nodes)))
        self.mesh.post(rank, channel, step, nodes.astype(np.uint32), rows.cpu().contiguous(), columns, other, keep)


def _padded(numbers: Sequence[float]) -> list[float]:
    """Return the numbers of a consultation, with zeros for its other columns."""
    return [*map(float, numbers), *[0.0] * (len(OFFER.columns) - len(numbers))]


def _senders_to_one(along: Callable[[int], Exchange], node: int, step: int) -> np.ndarray:
    return along(step).senders_of(node)


def _senders(channel: Channel, header: Header, nodes: np.ndarray) -> np.ndarray:
    """Return the nodes that the rows of a frame are from, int64."""
    return np.array([header.other]) if channel.shared else nodes.astype(np.int64)
