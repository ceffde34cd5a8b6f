"""The base of transports between processes: messages leave as frames, and arrive in an inbox."""

from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import NamedTuple, cast

import numpy as np
import torch

from kuiper._base.node_sets import among
from kuiper._base.roles import WORKER
from kuiper.link.channel import ATTACHED, EDGE, STEP, Channel
from kuiper.link.gathered import Gathered, Request
from kuiper.link.transport.base import ANY, Message, Select, Transport
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.mailbox import StepMailbox
from kuiper.link.transport.wire import counted_bytes, decode_attachments, senders_of, with_attachments
from kuiper.topology import Exchange


class Content(NamedTuple):
    """The content of one frame: the arguments of `wire.encode`."""

    channel: Channel
    step: int
    nodes: np.ndarray
    rows: torch.Tensor
    columns: np.ndarray | None
    other: int


class NetworkTransport(Transport):
    """A subclass implements `post` and `close`, and reports frames and lost peers to the inbox.

    Args:
        device: of the rows that are returned; they travel from and to the memory of the CPU.
        idle: send an empty request to processes none of whose nodes are asked, so that they know which steps are
            over. Nodes with state of their own need this for their checkpoints.
    """

    def __init__(self, inbox: Inbox, device: torch.device, idle: bool = False) -> None:
        super().__init__(inbox.rank, inbox.attendance)
        self.inbox = inbox
        self.traffic = inbox.traffic
        self._device = device
        self._idle = idle
        self._newest_request = 0

    @abstractmethod
    def post(self, rank: int, content: Content, keep: int | None) -> None:
        """Queue a frame for another rank without blocking. All but the newest `keep` of its kind may be dropped."""

    def expect(self, channel: Channel, along: Callable[[int], Exchange], first: int = 1) -> None:
        def senders(receiver: int, step: int) -> np.ndarray:
            return along(step).senders_to(self.nodes) if receiver == ANY else along(step).senders_of(receiver)

        for receiver, mailbox in self.inbox.mailboxes.get(channel.number, {}).items():
            mailbox.expect(partial(senders, receiver))
            mailbox.reach(first)

    async def send(self, message: Message, ranks: Iterable[int] | None = None) -> None:
        channel, step = self.inbox.channels.get(message.channel.number, message.channel), message.step
        has_stale_requests = message.channel.asynchronous
        message = message._replace(channel=channel, rows=message.rows.cpu())  # once, not once per process
        for mailbox in self.inbox.mailboxes.get(channel.number, {}).values():
            mailbox.reach(step)
        keep, idle = 1 if channel.newest else message.keep, False
        if channel.reply is not None and ranks is None:  # else it repeats a request for ranks that have rejoined
            for node in message.nodes.tolist():
                self.inbox.mailbox(channel.reply, node).ask(step, message.along.back.senders_of(node))
            if not self.inbox.channels[channel.reply.number].collected:
                keep, idle = 1, self._idle  # a request replaces the one before
                if has_stale_requests:  # These must not replace the empty request that has announced a step.
                    self._newest_request = max(self._newest_request, step)
                    keep, idle = 2, idle and step == self._newest_request
        for rank in np.flatnonzero(self.attendance.alive).tolist() if ranks is None else ranks:
            role = self.attendance.placement.roles[rank]
            frames = list(_frames(message, self.attendance.blocks[rank])) if channel.receiver in (role, None) else []
            if idle and role == WORKER and not frames:
                frames = [Content(channel, step, message.nodes[:0], message.rows, None, int(message.nodes[0]))]
            for content in frames:
                self._deliver(rank, content, keep)

    def _deliver(self, rank: int, content: Content, keep: int | None) -> None:
        """Post a frame, or put its rows where they would arrive if the receivers are in this process."""
        channel, step, nodes, rows, columns, other = content
        if rank != self.rank:
            omitted = 0
            if channel.omits_zeros and not rows.any():
                omitted, rows = rows.nbytes, rows[:, :0]
            if channel.charged:
                values = senders_of(channel, len(nodes)) * len(channel.columns)
                attached = 8 * (columns.size - values) if channel.attached and columns is not None else 0
                self.traffic.add(bytes_out=counted_bytes(channel, len(nodes)) + attached - omitted)
            self.post(rank, content._replace(rows=rows.contiguous()), keep)
        elif channel.reply is not None:
            requests = self.inbox.requests[channel.number]
            requests.buffer(other).copy_(rows[0])
            requests.put(step, other, nodes)
        elif channel.attached and columns is not None and columns.size > (values := len(nodes) * len(channel.columns)):
            mailbox = cast(StepMailbox, self.inbox.mailbox(channel, other))
            mailbox.put(step, nodes, rows, columns[:values].reshape(len(nodes), -1) if values else None)
            mailbox.attach(step, nodes, decode_attachments(columns[values:].view(np.uint8), channel, len(nodes)))
        else:
            self.inbox.mailbox(channel, other).put(step, np.array([other]) if channel.shared else nodes, rows, columns)

    async def receive(self, channel: Channel, step: int, receiver: int, select: Select) -> Gathered:
        mailbox = self.inbox.mailbox(channel, receiver)
        got = mailbox.take(step, await select(mailbox))
        return replace(got, rows=channel.decoded(got.rows, got.nodes, got.columns.get(STEP, step), self._device))

    async def requests(self, channel: Channel, chunk_size: int) -> AsyncIterator[Request]:
        requests = self.inbox.requests[channel.number]
        while (request := await requests.next()) is not None:
            row = channel.decoded(request.row[None], np.array([request.asker]), request.step, self._device)[0]
            for start in range(0, max(len(request.nodes), 1), chunk_size):
                if start and requests.newer(request.asker):
                    break  # it does not wait for the rest
                yield replace(request, nodes=request.nodes[start : start + chunk_size], row=row)


def _frames(message: Message, receivers: np.ndarray) -> Iterator[Content]:
    """Split off the frames of a message that the receivers of one process need."""
    channel, step, nodes, rows, along, columns, *_ = message
    if columns and channel.uncounted:
        columns = {**dict.fromkeys(channel.uncounted, np.full(len(nodes), np.nan)), **columns}

    def frame(named: np.ndarray, index: np.ndarray | slice, other: int) -> Content:
        values = [columns[name][index] for name in channel.columns] if columns else []
        table = np.column_stack(values) if values else None
        if columns and ATTACHED in columns:
            table = with_attachments(table, columns[ATTACHED][index].tolist())
        elif message.attached is not None:
            each = named.tolist() if channel.attached_per_receiver else named[:1].tolist()
            table = with_attachments(table, [message.attached[node] for node in each])
        return Content(channel, step, named, rows[index], table, other)

    if channel.shared:
        for place, node in enumerate(nodes.tolist()):
            theirs = along.back.senders_of(node)
            if len(named := theirs[among(theirs, receivers)]):
                yield frame(named, slice(place, place + 1), node)
    elif channel.layout == EDGE:
        for receiver, senders, edges in along.by_receiver(nodes):
            if receiver in receivers:
                yield frame(senders, edges, receiver)
    elif len(needed := along.between(nodes, receivers)):
        index = slice(None) if len(needed) == len(nodes) else np.searchsorted(nodes, needed)
        yield frame(needed, index, int(along.receivers[0]) if channel.to_one else 0)
