"""The receiving side of a process: it sorts frames into mailboxes, and handles the loss of peers."""

from collections.abc import Callable, Sequence
from itertools import cycle

import numpy as np

from kuiper._base.roles import OBSERVER, SERVER
from kuiper.errors import ProtocolError
from kuiper.link.channel import Channel
from kuiper.link.transport.attendance import LEFT, Attendance
from kuiper.link.transport.base import ANY, Traffic
from kuiper.link.transport.mailbox import Mailbox, StepMailbox
from kuiper.link.transport.newest import CollectedMailbox, NewestMailbox
from kuiper.link.transport.requests import Requests
from kuiper.link.transport.wire import (
    Header,
    announced_attachments,
    byte_view,
    counted_bytes,
    decode_attachments,
    omitted_bytes,
)


class Inbox:
    """The receiver of frames. A transport calls it from one thread per peer, and has validated each frame before.

    Attributes:
        channels, requests: by channel number.
        mailboxes: by channel number, then by receiving node or ANY.
        on_gone: called first with the arguments of `gone`.
    """

    def __init__(self, rank: int, attendance: Attendance, channels: Sequence[Channel]) -> None:
        self.rank = rank
        self.attendance = attendance
        self.traffic = Traffic()
        self.on_gone: Callable[[int, str], None] = lambda rank, reason: None
        self.channels = {channel.number: channel for channel in channels}
        self.requests = {channel.number: Requests(channel) for channel in channels if channel.reply is not None}
        self.mailboxes: dict[int, dict[int, Mailbox]] = {}
        for channel in channels:
            if channel.reply is None and channel.receiver in (attendance.placement.roles[rank], None):
                kind = CollectedMailbox if channel.collected else NewestMailbox if channel.newest else StepMailbox
                receivers = attendance.blocks[rank].tolist() if channel.to_one else [ANY]
                self.mailboxes[channel.number] = {receiver: kind(channel) for receiver in receivers}
        self._all = [mailbox for each in self.mailboxes.values() for mailbox in each.values()]
        self._attaching: dict[int, np.ndarray] = {}
        """By peer, the memory for the attachments of the frame that is arriving."""
        attendance.on_reassign.append(self._forget)

    def mailbox(self, channel: Channel, receiver: int) -> Mailbox:
        """Return the mailbox that holds a node's rows of a channel."""
        return self.mailboxes[channel.number][receiver if channel.to_one else ANY]

    def buffers(
        self, sender: int, header: Header, nodes: np.ndarray, columns: np.ndarray | None
    ) -> list[memoryview] | None:
        """Return memory for the attachments and rows of a frame. Blocks while the sender is too far ahead.

        Returns:
            Writable byte views whose sizes add up to these, in order; they belong to the caller until `arrived`
            or `gone`. None if the frame is not wanted (it is late, say); it is then read and thrown away.

        Raises:
            ProtocolError: the sender should not have sent it; this ends the peer.
        """
        channel = self.channels[header.channel]
        attached = announced_attachments(header, channel) if channel.attached else 0
        views: list[memoryview] | None
        if channel.reply is not None:
            views = [byte_view(self.requests[channel.number].buffer(header.other))]
        else:
            views = self.mailbox(channel, header.other).buffers(header, _senders(channel, header, nodes))
        if views is None and channel.charged:  # a late row has been transferred all the same
            self.traffic.add(bytes_in=_received_bytes(channel, header) + attached)
        if views and omitted_bytes(header, channel):
            for view in views:
                np.asarray(view).fill(0)
            views = []
        if views is None or not attached:
            return views
        try:
            self._attaching[sender] = np.empty(attached, np.uint8)  # Its pages take memory only as the bytes arrive.
        except MemoryError:
            raise ProtocolError(f"channel {channel.name}: {attached:,} attached bytes do not fit in memory") from None
        return [self._attaching[sender].data, *views]

    def arrived(self, sender: int, header: Header, nodes: np.ndarray, columns: np.ndarray | None) -> None:
        """Take the frame whose rows are complete, in the memory that `buffers` gave.

        Raises:
            ProtocolError: an attachment is malformed; this ends the peer.
        """
        channel, data = self.channels[header.channel], self._attaching.pop(sender, None)
        attachments = [] if data is None else decode_attachments(data, channel, header.nodes)
        if channel.charged:
            self.traffic.add(bytes_in=_received_bytes(channel, header) + (0 if data is None else len(data)))
        if channel.reply is not None:
            attached = dict(zip(nodes.tolist(), cycle(attachments))) or None
            self.requests[channel.number].put(header.step, header.other, nodes.astype(np.int64), attached)
            return
        mailbox, senders = self.mailbox(channel, header.other), _senders(channel, header, nodes)
        if attachments:
            assert isinstance(mailbox, StepMailbox)
            mailbox.attach(header.step, senders, attachments)
        mailbox.arrived(header, senders, columns)

    def joined(self, rank: int, attempt: int) -> None:
        """Note that a peer has joined at an attempt; called before its frames, and after `gone` of an older one."""
        self.attendance.joined(rank, attempt)
        self._wake()

    def gone(self, rank: int, reason: str) -> None:
        """Note that a peer is gone; the reason is LEFT after a goodbye."""
        attendance = self.attendance
        self.on_gone(rank, reason)
        self._attaching.pop(rank, None)
        self._forget(attendance.blocks[rank])
        if not attendance.gone(rank, reason):
            return
        failed = rank == 0 and reason != LEFT
        if failed or not attendance.alive[attendance.placement.ranks(SERVER, OBSERVER)].any():
            for requests in self.requests.values():
                requests.end(reason if failed else None)
        self._wake()

    def barred(self, rank: int, reason: str) -> None:
        """Note that a process may not join, now or later; one that was a peer will not rejoin."""
        self.attendance.barred(rank, reason)
        self._wake()

    def shut(self) -> None:
        """Take no more rows, and release the threads that wait in `buffers`."""
        for mailbox in self._all:
            mailbox.shut()

    def _forget(self, nodes: np.ndarray) -> None:
        for mailbox in self._all:
            mailbox.forget(nodes)

    def _wake(self) -> None:
        for mailbox in self._all:
            mailbox.signal.set()


def _received_bytes(channel: Channel, header: Header) -> int:
    return counted_bytes(channel, header.nodes) - omitted_bytes(header, channel)


def _senders(channel: Channel, header: Header, nodes: np.ndarray) -> np.ndarray:
    """Return the nodes that the rows of a frame are from, int64."""
    return np.array([header.other]) if channel.shared else nodes.astype(np.int64)
