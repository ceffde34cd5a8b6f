"""One-way streams of frames: a sending and a receiving thread, which make a peer."""

import errno
import math
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Protocol

import numpy as np

from kuiper.agent import timeouts
from kuiper.errors import ProtocolError
from kuiper.link.channel import Channel
from kuiper.link.transport import wire
from kuiper.link.transport.attendance import FAILED, LEFT, SILENT, Silence
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.mesh.frames import FAILURE, FAREWELL, GOODBYE, Frame
from kuiper.link.transport.mesh.handshake import shut
from kuiper.link.transport.mesh.receive import receive_function
from kuiper.link.transport.mesh.replay import ReplayGuard
from kuiper.link.transport.wire import Header

_JOIN_BYTES = 16384
"""Rows up to this size are sent with their header in one piece (and one TLS record)."""
_SCRATCH_BYTES = 65536
SLOWEST = 100_000
"""Beyond `timeouts.FRAME`, a frame gets one second for so many of its bytes."""
_DEAD_LINK = errno.ETIMEDOUT, errno.EHOSTUNREACH, errno.ENETUNREACH
_REASON_SECONDS = 0.5
"""How long a failed sending thread waits for the receiving one to find the real reason."""


class PeerOwner(Protocol):
    """The mesh that streams belong to, as they see it."""

    channels: dict[int, Channel]
    blocks: list[np.ndarray]
    roles: tuple[str, ...]
    rank: int
    silence: int
    handler: Inbox
    drained: dict[int, int]

    def control(self, peer: Peer, header: Header, read: Callable[[int], bytes]) -> None:
        """Handle a control frame other than a goodbye; `read` takes its payload."""

    def ended(self, peer: Peer, reason: str) -> None:
        """Handle the end of the peer's streams; called once, in its receiving thread."""


class Peer:
    """Another process of the run, with a stream to it and a stream from it.

    The peer ends when its receiving thread does: only that thread closes the sockets and calls the mesh.
    """

    def __init__(self, owner: PeerOwner, rank: int, outgoing: socket.socket, incoming: socket.socket) -> None:
        self.owner = owner
        self.rank = rank
        self.leaving = False
        """Set once this side says goodbye: frames that still come are thrown away."""
        self.cutting = threading.Event()
        self._outgoing = outgoing
        self._incoming = incoming
        self._reason = ""
        self._closed = False
        self._lock = threading.Lock()
        self._queue: deque[Frame] = deque()
        self._changed = threading.Condition()
        self._sender = threading.Thread(target=self._send, name=f"kuiper-send-{rank}", daemon=True)
        self._receiver = Receiver(self, incoming)

    def start(self) -> None:
        self._sender.start()
        self._receiver.start()

    def post(self, frame: Frame, keep: int | None = None) -> None:
        """Queue a frame. Never blocks, and does nothing once the peer is gone.

        Args:
            keep: frames of this channel that stay in the queue, the newest ones; None: all.
        """
        with self._changed:
            if self.cutting.is_set():
                return
            self._queue.append(frame)
            if keep is not None:
                waiting = [queued for queued in self._queue if queued.kind == frame.kind]
                for old in waiting[:-keep]:
                    self._queue.remove(old)
            self._changed.notify_all()

    def leave(self, reason: str = LEFT) -> None:
        """Queue a goodbye, or the message that this process has failed."""
        self.leaving = True
        self.post(FAREWELL[reason])

    def overdue(self, now: float) -> bool:
        """True if the peer has begun a frame and not completed it in time."""
        return now > self._receiver.due

    def cut(self, reason: str) -> None:
        """End both streams, from any thread. The first reason given is the one that is reported."""
        with self._lock:
            self._reason = self._reason or reason
            self.cutting.set()
            if self._closed:
                return
            for connection in (self._outgoing, self._incoming):
                shut(connection)
        with self._changed:
            self._queue.clear()
            self._changed.notify_all()

    def join(self, deadline: float) -> bool:
        """Wait for the peer's end; False at the deadline."""
        self._receiver.join(None if deadline == math.inf else max(deadline - time.monotonic(), 0))
        return not self._receiver.is_alive()

    def finish(self, reason: str) -> None:
        """Close the sockets; called at the end of the receiving thread."""
        self.cut(reason)
        self._sender.join()
        with self._lock:
            self._closed = True
            self._outgoing.close()
            self._incoming.close()
        self.owner.ended(self, self._reason)

    def _send(self) -> None:
        """Send queued frames in order, the rows from their own memory."""
        try:
            while (frame := self._next()) is not None:
                if len(frame.rows) <= _JOIN_BYTES:
                    self._outgoing.sendall(frame.prefix + frame.rows)
                else:
                    self._outgoing.sendall(frame.prefix)
                    self._outgoing.sendall(frame.rows)
                if frame in FAREWELL.values():
                    socket.socket.shutdown(self._outgoing, socket.SHUT_WR)
                    return
                del frame  # its rows are not to be kept while the next one is waited for
        except OSError as error:
            self.cutting.wait(_REASON_SECONDS)
            self.cut(f"could not be sent to: {error}")

    def _next(self) -> Frame | None:
        with self._changed:
            self._changed.wait_for(lambda: self._queue or self.cutting.is_set())
            return None if self.cutting.is_set() else self._queue.popleft()


class Receiver(threading.Thread):
    """Reads frames: checks each before memory is taken for it, then receives its rows into that memory."""

    def __init__(self, peer: Peer, connection: socket.socket) -> None:
        super().__init__(name=f"kuiper-receive-{peer.rank}", daemon=True)
        self._peer = peer
        self._receive = receive_function(connection)
        self._header = bytearray(wire.HEADER_BYTES)
        self._replay = ReplayGuard(1 + max(int(block.max(initial=0)) for block in peer.owner.blocks))
        self.due = math.inf
        """When the frame that arrives now must be complete, on the monotonic clock."""
        self._scratch: memoryview | None = None

    def run(self) -> None:
        reason = "this process failed while it received"
        try:
            reason = self.read()
        finally:
            self._peer.finish(reason)

    def read(self) -> str:
        """Read until the stream ends; return the reason of the end."""
        try:
            return self._frames()
        except ProtocolError as error:
            return f"broke the protocol: {error.message}"
        except OSError as error:
            if error.errno in _DEAD_LINK:
                return Silence(f"{SILENT}{self._peer.owner.silence} s: its host, or the link to it, is down")
            return f"lost the connection: {error}"

    def _frames(self) -> str:
        peer, owner = self._peer, self._peer.owner
        view = memoryview(self._header)
        while True:
            got = self._receive(view)
            if got < len(view):
                return "closed the connection without a goodbye" if not got else "was cut off inside a header"
            header = wire.unpack(view)
            self.due = _by_when(header.length)
            if header.channel == wire.CONTROL:
                for reason, kind in ((LEFT, GOODBYE), (FAILED, FAILURE)):
                    if header == Header(wire.CONTROL, kind, 0, 0, 0, 0):
                        return reason
                owner.control(peer, header, self._take)
            elif not self._rows(header):
                return f"was cut off inside a frame of channel {owner.channels[header.channel].name}"
            self.due = math.inf

    def _rows(self, header: Header) -> bool:
        """Read one frame of a channel; False if the connection ended inside it."""
        peer, owner = self._peer, self._peer.owner
        channel = owner.channels.get(header.channel)
        if channel is None:
            raise ProtocolError(f"channel {header.channel} is not declared")
        for end, role, rank in (("from", channel.sender, peer.rank), ("to", channel.receiver, owner.rank)):
            if role not in (None, owner.roles[rank]):
                raise ProtocolError(f"channel {channel.name} is not one {end} a {owner.roles[rank]}")
        here, there = owner.blocks[owner.rank], owner.blocks[peer.rank]
        allowed, others = (here, there) if channel.shared else (there, here)
        wire.check(header, channel, allowed, others)
        index = bytearray(wire.index_bytes(channel, header.nodes))
        if self._receive(memoryview(index)) < len(index):
            return False
        nodes, columns = wire.decode_index(index, channel, header.nodes)
        wire.check_nodes(nodes, channel, allowed)
        self._replay.check(channel, header.step, nodes, header.other)
        size = header.length - len(index)
        self.due = math.inf  # memory may have to be waited for, which is not the peer's fault
        views = None if peer.leaving else owner.handler.buffers(peer.rank, header, nodes, columns)
        self.due = _by_when(size)
        if views is None:
            owner.drained[peer.rank] += 1
            return self._drain(size)
        if sum(len(part) for part in views) != size:
            raise ValueError(f"channel {channel.name}: the memory given does not add up to {size} bytes")
        if any(self._receive(part) < len(part) for part in views):
            return False
        owner.handler.arrived(peer.rank, header, nodes, columns)
        return True

    def _take(self, size: int) -> bytes:
        data = bytearray(size)
        if self._receive(memoryview(data)) < size:
            raise ConnectionResetError("it was cut off inside a control frame")
        return bytes(data)

    def _drain(self, size: int) -> bool:
        if self._scratch is None:
            self._scratch = memoryview(bytearray(_SCRATCH_BYTES))
        while size:
            part = self._scratch[: min(size, _SCRATCH_BYTES)]
            if self._receive(part) < len(part):
                return False
            size -= len(part)
        return True


def _by_when(size: int) -> float:
    return time.monotonic() + timeouts.FRAME + size / SLOWEST
