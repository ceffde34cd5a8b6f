"""The mesh: the streams between the processes of a run, and how the processes find each other.

A process that dies, stalls or lies affects no other: each peer has threads and connections of its own,
everything it sends is checked against its channel, and its end is reported once to the inbox.
"""

import logging
import math
import socket
import struct
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import torch

from kuiper.agent import timeouts
from kuiper.errors import HostError, KuiperError, ProtocolError
from kuiper.link.channel import Channel
from kuiper.link.placement import Placement
from kuiper.link.transport import wire
from kuiper.link.transport.attendance import FAILED, LEFT
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.mesh import directory, handshake
from kuiper.link.transport.mesh.acceptor import Acceptor
from kuiper.link.transport.mesh.frames import DIRECTORY, READY, TIMING, Frame, control_frame
from kuiper.link.transport.mesh.handshake import Handshaker, Hello
from kuiper.link.transport.mesh.holding import Holding
from kuiper.link.transport.mesh.stream import Peer

_DIALS_AT_ONCE = 8
_WATCH_SECONDS = 1.0
_ENDED_SECONDS = 0.5
_TIMING = struct.Struct("<qq")
log = logging.getLogger(__name__)


class Mesh:
    """The streams between this process and the others of its run.

    Args:
        rank: of this process.
        names: of all processes, by rank.
        channels: that frames may belong to.
        placement: the nodes that each rank hosts, and their roles.
        handler: of the frames that arrive.
        run_id: of the run.
        credentials: folder with ca.pem, cert.pem and key.pem, or None for `security: none`.
        attempt: how often the agent has restarted this process; a peer that is gone, or was given
            up on, may join again with a higher attempt only.
        retry: the highest attempt that can be true.
        holding: the data set of this process, and the condition on that of others; None: not compared.
        silence: seconds without a sign of life after which a peer's host, or the link to it, counts as dead.

    Attributes:
        drained: frames that were received and thrown away, by rank of the peer.
        on_end: called with the name of a peer whose streams have ended or that cannot be dialed, and the reason,
            before the handler is.
        on_timing: called with the rank of a peer and the numbers of its `send_timing`; None refuses them.
    """

    def __init__(
        self,
        rank: int,
        names: Sequence[str],
        channels: Sequence[Channel],
        placement: Placement,
        handler: Inbox,
        run_id: str,
        credentials: Path | None,
        attempt: int = 0,
        retry: int = 1000,
        holding: Holding | None = None,
        silence: int = handshake.SILENCE_SECONDS,
    ) -> None:
        self.rank = rank
        self.silence = silence
        self.names = list(names)
        self.channels = {channel.number: channel for channel in channels}
        self.blocks = [block.astype(np.uint32) for block in placement.blocks]
        self.roles = placement.roles
        self.handler = handler
        self.on_end: Callable[[str, str], None] = lambda name, reason: None
        self.on_timing: Callable[[int, int, int], None] | None = None
        self.drained = dict.fromkeys(range(len(names)), 0)
        for channel in channels:
            wire.dtype_code(channel)
        if len(self.channels) != len(channels) or not all(0 < number < 65536 for number in self.channels):
            raise ProtocolError(f"channel numbers {sorted(self.channels)} must differ, within 1..65535")
        self._attempt = attempt
        self.holding = holding or Holding()
        self._handshaker = Handshaker(run_id, self.names, credentials, self.holding, silence)
        self._acceptor = Acceptor(rank, attempt, retry, self._handshaker, self._admitted, self._barred)
        self._peers: dict[int, Peer] = {}
        self._joined: set[int] = set()
        """Ranks that have been peers, gone or not."""
        self._endpoints: dict[int, tuple[str, int]] = {}
        """By rank: the addresses on which this process, rank 0 and those that joined this process listen."""
        self._directory: dict[int, tuple[str, int]] | None = None
        self._ready: set[int] = set()
        self._returning: list[int] = []
        """On rank 0, restarted processes that do not take part yet; the first one connects to the others."""
        self._closing = False
        self.is_stopping = False  # the job was asked to stop, so the end of a peer is no fault
        self._watch: threading.Thread | None = None
        self._changed = threading.Condition()

    def accept(self, listener: socket.socket) -> None:
        """Let others connect to a socket that listens already; the mesh owns it from now on."""
        self._endpoints[self.rank] = listener.getsockname()[:2]
        self._acceptor.accept(listener)

    def join(self, host: str, port: int, timeout: float, queued: bool = False) -> None:
        """Connect to rank 0, and try again until the timeout (seconds).

        Args:
            queued: rank 0 may still wait in the queue of its host: once connected, this waits for its answer
                without limit.

        Raises:
            HostError: it is not reached in time, is another process, or refuses this one.
            DifferentData: it refuses this process because of its data set.
        """
        self._endpoints[0] = (host, port)
        self._dial(0, host, port, time.monotonic() + timeout, queued)

    @property
    def returns(self) -> bool:
        """True if this process has joined a rank 0 that had begun without it, or with an earlier attempt of it."""
        return self.rank > 0 and self._handshaker.answers[0].direction == handshake.RETURNS

    @property
    def first_attempt(self) -> int:
        """The attempt of rank 0, once this process has joined it."""
        return self._handshaker.answers[0].attempt

    def wait_joined(self, timeout: float, ended: Callable[[int], str] = lambda rank: "") -> set[int]:
        """Wait on rank 0 until all the others have joined, or for the timeout (seconds).

        A process that joined and is gone again is not waited for. One that did not join in time can join
        with a newer attempt only. The wait ends early once a process was refused for its data, see `different`.

        Args:
            ended: why a rank will not join, '' while it may; ranks that will not are not waited for.

        Returns:
            The ranks that are connected.
        """
        others, deadline = set(range(len(self.names))) - {self.rank}, time.monotonic() + timeout
        with self._changed:
            while (absent := others - self._joined) and not self.different and time.monotonic() < deadline:
                if all(ended(rank) for rank in absent):
                    break
                self._changed.wait_for(
                    lambda: others <= self._joined or self.different, min(_left(deadline), _ENDED_SECONDS)
                )
            if self.different:  # others may hold different data too: report all at once
                self._changed.wait_for(
                    lambda: others <= self._joined | self.different.keys(), min(_left(deadline), timeouts.LATE_JOINERS)
                )
            absent = others - self._joined
        self._acceptor.give_up(absent)
        return set(self.alive)

    def wait_gone(self, rank: int) -> None:
        """Wait until a rank is not among the connected peers."""
        with self._changed:
            self._changed.wait_for(lambda: rank not in self._peers)

    def connect_all(self, timeout: float) -> set[int]:
        """Connect every pair of processes that a channel joins. Every rank joins rank 0, then calls this.

        Of each pair the lower rank listens.

        Rank 0 sends the directory to those that have joined it, and returns when they are ready. The
        others dial the lower ranks and wait for the higher ones; `gone` is called for each that does not
        connect in time. A restarted process gets the directory when its turn comes, see `settle`, and dials all.

        Returns:
            The ranks that are connected.

        Raises:
            HostError: rank 0 was lost before it sent the directory.
        """
        if self.rank == 0:
            self._send_directory(time.monotonic() + timeout + timeouts.DIAL_GRACE)
        else:
            self._connect_others(timeout)
        return set(self.alive)

    @property
    def alive(self) -> frozenset[int]:
        """Ranks of the peers that are connected."""
        with self._changed:
            return frozenset(self._peers)

    @property
    def hosts(self) -> dict[int, str]:
        """Names or addresses by rank, as this process knows them. Its own is the address that it is bound to."""
        with self._changed:
            return {rank: host for rank, (host, _) in self._endpoints.items()}

    @property
    def different(self) -> dict[int, bytes]:
        """Digests of processes that were refused for their data, by rank."""
        return self._acceptor.different

    @property
    def refused(self) -> int:
        """Connections that were not let in."""
        return self._acceptor.refused

    def post(
        self,
        rank: int,
        channel: Channel,
        step: int,
        nodes: np.ndarray,
        rows: torch.Tensor,
        columns: np.ndarray | None = None,
        other: int = 0,
        keep: int | None = None,
    ) -> None:
        """Queue a frame for a peer; never blocks. Nothing happens if the peer is gone.

        Args:
            rank: of the peer.
            channel: one of the mesh.
            step: step or round.
            nodes: (m,) uint32, strictly increasing; the senders, or the receivers on a shared channel.
            rows: (m, d), or one row on a shared channel: contiguous, on the CPU. It is sent from this
                memory, so it must not change while it is queued.
            columns: (m, len(channel.columns)) float64.
            other: the node at the other end, where the channel's layout has one.
            keep: frames of this channel and other end that stay in the queue for that peer, the newest ones; None: all.

        Raises:
            ProtocolError: rows or columns are not what the channel declares.
        """
        prefix = wire.encode(channel, step, nodes, rows, columns, other)
        with self._changed:
            peer = self._peers.get(rank)
        if peer is not None:
            peer.post(Frame((channel.number, other), prefix, wire.byte_view(rows)), keep)

    def send_timing(self, step: int, value: int) -> None:
        """Send two numbers about a checkpoint from rank 0 to all, or to rank 0. They keep their place among frames."""
        with self._changed:
            peers = [peer for peer in self._peers.values() if 0 in (self.rank, peer.rank)]
        for peer in peers:
            peer.post(control_frame(TIMING, _TIMING.pack(step, value)))

    def close(self, failed: bool = False) -> None:
        """Send what is queued, say goodbye and end all streams.

        Peers that do not read are waited for 5 s at most; rank 0 as long as it is connected, because the record needs
        what was sent to it.

        Frames that begin to arrive from here on are thrown away, and `gone` is not called. Idempotent.

        Args:
            failed: report that this process has failed, instead of a goodbye.
        """
        with self._changed:
            if self._closing:
                return
            self._closing = True
            self._changed.notify_all()
            peers = list(self._peers.values())
        self._acceptor.close()
        deadline = time.monotonic() + timeouts.MESH_CLOSE
        for peer in peers:
            peer.leave(FAILED if failed else LEFT)
        for peer in peers:
            if not peer.join(math.inf if peer.rank == 0 and not failed else deadline):
                peer.cut("was too slow to say goodbye")
                peer.join(time.monotonic() + 1)

    def settle(self, rank: int) -> None:
        """Note on rank 0 that a restarted process takes part again, or is gone: the next one may connect."""
        with self._changed:
            first = self._returning[:1] == [rank]
            if rank in self._returning:
                self._returning.remove(rank)
        if first:
            self._direct_returning()

    def _direct_returning(self) -> None:
        """Send the directory of those that take part to the first process that returns."""
        with self._changed:
            peers = [self._peers[rank] for rank in self._returning[:1] if rank in self._peers]
            endpoints = {rank: self._endpoints[rank] for rank in self._peers if rank not in self._returning}
        for peer in peers:
            peer.post(control_frame(DIRECTORY, directory.write(endpoints)))

    def control(self, peer: Peer, header: wire.Header, read: Callable[[int], bytes]) -> None:
        """Handle a control frame: the directory from rank 0, the message of a peer that it is ready, or timing."""
        plain = header == wire.Header(wire.CONTROL, header.flags, 0, 0, 0, header.length)
        most = directory.ENTRY.size * len(self.names)
        is_timing = (header.flags, header.length) == (TIMING, _TIMING.size) and 0 in (self.rank, peer.rank)
        if plain and is_timing and self.on_timing:
            self.on_timing(peer.rank, *_TIMING.unpack(read(header.length)))
        elif plain and header.flags == DIRECTORY and peer.rank == 0 and header.length <= most:
            endpoints = directory.read(read(header.length), len(self.names), self.hosts[0])
            with self._changed:
                self._directory = endpoints
                self._changed.notify_all()
        elif plain and (header.flags, header.length) == (READY, 0) and self.rank == 0 and peer.rank not in self._ready:
            with self._changed:
                self._ready.add(peer.rank)
                self._changed.notify_all()
        else:
            raise ProtocolError(f"an unexpected control frame: kind {header.flags}, {header.length} bytes")

    def ended(self, peer: Peer, reason: str) -> None:
        """Remove a peer whose streams have ended, and report it."""
        if not self._closing:
            log.log(
                logging.INFO if reason == LEFT or self.is_stopping else logging.WARNING,
                "%s %s",
                self.names[peer.rank],
                reason,
                extra={"peer_event": True},
            )
            self.on_end(self.names[peer.rank], reason)
        with self._changed:
            if self._peers.get(peer.rank) is peer:
                del self._peers[peer.rank]
            self._changed.notify_all()
            if self._closing:
                return
        self.settle(peer.rank)
        self.handler.gone(peer.rank, reason)

    def _dial(self, rank: int, host: str, port: int, deadline: float, queued: bool = False) -> None:
        """Make both connections to a process; begin again until the deadline if the second comes too late."""

        def connect(direction: int, seconds: float) -> socket.socket:
            run, own_port = self._handshaker.run, self._acceptor.port
            hello = Hello(self.rank, self._attempt, run, own_port, direction, data=self.holding.data)
            return self._handshaker.dial(rank, host, port, hello, seconds, queued)

        timeout = _left(deadline)
        outgoing = connect(handshake.SENDS, timeout)
        if queued:  # the time in the queue does not count
            deadline = time.monotonic() + timeout
        while True:
            try:
                incoming = connect(handshake.RECEIVES, max(_left(deadline), timeouts.HANDSHAKE))
                break
            except KuiperError as error:
                outgoing.close()
                if not isinstance(error, handshake.FirstClosed) or not _left(deadline):
                    raise
            outgoing = connect(handshake.SENDS, _left(deadline))
        handshake.expect_no_silence(incoming, self.silence)
        self._add(Peer(self, rank, outgoing, incoming), attempt=0)

    def _admitted(self, hello: Hello, host: str, outgoing: socket.socket, incoming: socket.socket) -> None:
        """Add a process that the acceptor has admitted; a restarted one replaces its older attempt."""
        with self._changed:
            old = self._peers.get(hello.rank)
            self._endpoints[hello.rank] = (host, hello.port)
        if old is not None:
            old.cut(f"was replaced by its attempt {hello.attempt}")
            old.join(time.monotonic() + timeouts.MESH_CLOSE)
        handshake.expect_no_silence(incoming, self.silence)
        self._add(Peer(self, hello.rank, outgoing, incoming), hello.attempt)
        if hello.rank in self._ready:  # on rank 0, of processes that connect to each other
            with self._changed:
                self._ready.remove(hello.rank)
                self._returning.append(hello.rank)
            if self._returning[0] == hello.rank:
                self._direct_returning()

    def _barred(self, rank: int) -> None:
        """Report a process that the acceptor has refused for its data."""
        with self._changed:
            self._changed.notify_all()
        self.handler.barred(rank, "holds other data")

    def _add(self, peer: Peer, attempt: int) -> None:
        with self._changed:
            self._peers[peer.rank] = peer
            self._joined.add(peer.rank)
            self.handler.joined(peer.rank, attempt)
            peer.start()
            if self._watch is None:
                self._watch = threading.Thread(target=self._watch_frames, name="kuiper-watch", daemon=True)
                self._watch.start()
            self._changed.notify_all()
            if self._closing:
                peer.cut("joined while this process closed")

    def _talks_to(self, rank: int) -> bool:
        """True if a channel goes from this process to another, or back."""
        roles = self.roles[self.rank], self.roles[rank]
        return any(
            all(end in (None, role) for end, role in zip((channel.sender, channel.receiver), pair, strict=True))
            for channel in self.channels.values()
            if channel.charged
            for pair in (roles, roles[::-1])
        )

    def _watch_frames(self) -> None:
        """Cut peers that stop inside a frame: an incomplete one holds the memory of a whole step."""
        while not self._closing:
            now = time.monotonic()
            with self._changed:
                overdue = [peer for peer in self._peers.values() if peer.overdue(now)]
            for peer in overdue:
                peer.cut("did not complete a frame in time")
            with self._changed:
                self._changed.wait_for(lambda: self._closing, _WATCH_SECONDS)

    def _send_directory(self, deadline: float) -> None:
        """Send the directory, and wait until all are ready. It is sent again without a process that ends meanwhile."""

        def connected() -> list[Peer]:
            return [peer for peer in peers if self._peers.get(peer.rank) is peer]

        def waiting() -> list[Peer]:
            return [peer for peer in connected() if peer.rank not in self._ready]

        def is_ready_or_outdated() -> bool:
            return not waiting() or connected() != peers

        with self._changed:
            peers = [self._peers[rank] for rank in sorted(self._peers)]
        while True:
            with self._changed:
                peers, receivers = connected(), waiting()
                endpoints = {peer.rank: self._endpoints[peer.rank] for peer in peers}
            for peer in receivers:
                peer.post(control_frame(DIRECTORY, directory.write(endpoints)))
            with self._changed:
                self._changed.wait_for(is_ready_or_outdated, _left(deadline))
                if not waiting() or not _left(deadline):
                    return

    def _connect_others(self, timeout: float) -> None:
        if not self.returns:  # all begin together, however often each was restarted
            self._attempt = 0
        with self._changed:
            turn = None if self._attempt else timeout  # a restarted process waits until others have returned
            self._changed.wait_for(lambda: self._directory is not None or 0 not in self._peers, turn)
            endpoints, first = self._directory, self._peers.get(0)
        if endpoints is None:
            raise HostError(f"{self.names[0]} did not say who takes part", f"see the log of {self.names[0]}")
        problems: dict[int, str] = {}
        deadline = time.monotonic() + timeout

        def reach(rank: int) -> None:
            try:
                self._dial(rank, *endpoints[rank], deadline)
            except KuiperError as error:
                problems[rank] = f"could not be joined ({error.message})"
                self.on_end(self.names[rank], problems[rank])

        listening = [rank for rank, (_, port) in endpoints.items() if port and (rank < self.rank or self._attempt)]
        with ThreadPoolExecutor(_DIALS_AT_ONCE) as pool:
            list(pool.map(reach, filter(self._talks_to, listening)))
        others = {rank for rank in range(1, len(self.names)) if rank != self.rank and self._talks_to(rank)}

        def is_settled() -> bool:
            awaited = others.intersection(self._directory or ()) - self._joined - problems.keys()
            return not awaited or 0 not in self._peers

        with self._changed:
            self._changed.wait_for(is_settled, _left(deadline + timeouts.DIAL_GRACE))
            absent = others - self._joined
        for rank in self._acceptor.give_up(absent):
            self.handler.gone(rank, problems.get(rank, "did not join"))
        if first is not None:
            first.post(control_frame(READY))


def _left(deadline: float) -> float:
    return max(deadline - time.monotonic(), 0)
