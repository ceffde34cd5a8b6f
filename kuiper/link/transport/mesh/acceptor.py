"""The side that listens: each connection has a thread for its handshake, and pairs of them become peers."""

import logging
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable

from kuiper.agent import timeouts
from kuiper.errors import KuiperError
from kuiper.link.transport.mesh import handshake
from kuiper.link.transport.mesh.handshake import Handshaker, Hello
from kuiper.link.transport.mesh.holding import NOTHING
from kuiper.link.transport.mesh.rate_limit import RateLimitedLog

Admitted = Callable[[Hello, str, socket.socket, socket.socket], None]
Barred = Callable[[int], None]
_MOST_GREETINGS = 64
"""Connections that may be in their handshake at once; beyond, the oldest is closed."""
IPV4_MAPPED = "::ffff:"
"""Prefix of an IPv4 address on a socket of both families."""
log = logging.getLogger(__name__)


class Acceptor:
    """Admits processes of the run, each with one connection per direction.

    Args:
        rank: of this process; only higher ranks dial it.
        attempt: of this process.
        retry: the highest attempt that another process can be at; a higher one is refused.
        handshaker: identifies the other side.
        admitted: called with (hello, host, outgoing, incoming) for each pair, in its own thread.
        barred: called with the rank of a process that was refused for its data.

    Attributes:
        refused: number of refused connections.
        port: on which it listens, 0 before that.
        different: by rank, the digests of processes that were refused for their data.
        on_side: takes the rank and the socket of a side connection, in its own thread; None refuses them.
    """

    def __init__(
        self, rank: int, attempt: int, retry: int, handshaker: Handshaker, admitted: Admitted, barred: Barred
    ) -> None:
        self.refused = 0
        self.port = 0
        self.different: dict[int, bytes] = {}
        self.on_side: Callable[[int, socket.socket], None] | None = None
        self._rank = rank
        self._attempt = attempt
        self._retry = retry
        self._handshaker = handshaker
        self._admitted = admitted
        self._barred = barred
        self._attempts: dict[int, int] = {}
        """The newest attempt of each rank that was admitted or given up on."""
        self._halves: dict[int, tuple[int, socket.socket]] = {}
        """Attempt and first connection of ranks whose second connection is still to come."""
        self._greeting: dict[socket.socket, None] = {}
        """Connections in their handshake, oldest first."""
        self._unknown_peers = RateLimitedLog(log)
        self._known_peers = [RateLimitedLog(log) for _ in handshaker.names]
        self._wake: socket.socket | None = None
        """Ends the wait for connections. The listener is not shut down: the agent keeps it for the next attempt."""
        self._thread: threading.Thread | None = None
        self._closing = False
        self._changed = threading.Condition()

    def accept(self, listener: socket.socket) -> None:
        """Admit processes through a listening socket, which the acceptor owns from now on."""
        self.port = listener.getsockname()[1]
        self._wake, woken = socket.socketpair()
        listener.setblocking(False)
        self._thread = threading.Thread(target=self._serve, args=(listener, woken), name="kuiper-accept", daemon=True)
        self._thread.start()

    def give_up(self, ranks: Iterable[int]) -> list[int]:
        """Admit these ranks with a newer attempt only; return those that were not admitted yet."""
        with self._changed:
            absent = sorted(set(ranks) - self._attempts.keys())
            self._attempts.update(dict.fromkeys(absent, 0))
        return absent

    def close(self) -> None:
        """Stop listening, and close all connections that are not peers yet."""
        with self._changed:
            self._closing = True
            for connection in self._greeting:
                handshake.shut(connection)
            self._changed.notify_all()
        if self._wake is not None:
            handshake.shut(self._wake)
            self._wake.close()
        if self._thread is not None:
            self._thread.join()
        for limited in (self._unknown_peers, *self._known_peers):
            limited.close()

    def _serve(self, listener: socket.socket, woken: socket.socket) -> None:
        waiting = select.poll()
        for one in (listener, woken):
            waiting.register(one, select.POLLIN)
        while waiting.poll() and not self._closing:
            try:
                raw, (host, *_) = listener.accept()
                host = host.removeprefix(IPV4_MAPPED)  # others reach it by this address, and may have no IPv6
                handshake.tune(raw, host, self._handshaker.silence)
                connection = self._handshaker.wrap(raw)
            except OSError as error:
                if not self._closing:
                    self._unknown_peers.warning("cannot accept a connection: %s", error)
                    time.sleep(0.01)  # most likely out of file descriptors: another may be closed meanwhile
                continue
            with self._changed:
                self._greeting[connection] = None
                # An honest handshake takes milliseconds: the oldest connection is the one that sends nothing.
                surplus = len(self._greeting) - max(_MOST_GREETINGS, 2 * len(self._handshaker.names))
                for oldest in list(self._greeting)[: max(surplus, 0)]:
                    del self._greeting[oldest]
                    handshake.shut(oldest)
            threading.Thread(target=self._greet, args=(connection, host), name="kuiper-greet", daemon=True).start()
        listener.close()
        woken.close()

    def _greet(self, connection: socket.socket, host: str) -> None:
        """Handle one accepted connection, until it is part of a peer or refused."""
        problem: Exception | None = None
        try:
            hello = self._handshaker.answer(connection)
        except (OSError, KuiperError) as error:
            problem = error
        with self._changed:
            if problem is None and connection not in self._greeting:  # to admit it would use up the peer's attempt
                problem = ConnectionAbortedError("it was closed to make room for newer ones")
            self._greeting.pop(connection, None)
            self.refused += problem is not None and not self._closing
        if problem is not None:
            left = isinstance(problem, ssl.SSLEOFError | ssl.SSLZeroReturnError | ConnectionResetError)  # a port probe
            level = logging.INFO if left else logging.WARNING
            self._unknown_peers.warning("refused a connection from %s: %s", host, problem, level=level)
            connection.close()
        else:
            self._admit(connection, hello, host)

    def _admit(self, connection: socket.socket, hello: Hello, host: str) -> None:
        name = self._handshaker.names[hello.rank]
        first: socket.socket | None = None
        with self._changed:
            status = self._status(hello)
            direction = handshake.RETURNS if hello.rank in self._attempts else handshake.SENDS
            if status == handshake.WELCOME and hello.direction == handshake.SENDS:
                _, stale = self._halves.pop(hello.rank, (0, None))
                if stale is not None:
                    stale.close()
                self._halves[hello.rank] = (hello.attempt, connection)
            elif status == handshake.WELCOME and hello.direction == handshake.RECEIVES:
                _, first = self._halves.pop(hello.rank)
                self._attempts[hello.rank] = hello.attempt
                if hello.data != NOTHING:
                    self._handshaker.holding.known[hello.rank] = hello.data
            elif status != handshake.WELCOME:
                self.refused += 1
            self._changed.notify_all()
        try:
            connection.settimeout(None)  # before the answer: after it the second connection may make a peer
            run, data = self._handshaker.run, self._handshaker.holding.data
            answer = Hello(self._rank, self._attempt, run, direction=direction, status=status, data=data)
            connection.sendall(answer.pack())
        except OSError as error:  # its threads, or the wait for its second connection, will find it closed
            self._known_peers[hello.rank].warning("%s was lost while it joined: %s", name, error)
        if status != handshake.WELCOME:
            why = handshake.REFUSALS[status]
            if status == handshake.OTHER_DATA:
                why = self._handshaker.holding.refusal(hello.rank, "it", hello.data)
            self._known_peers[hello.rank].warning("refused %s, attempt %d: %s", name, hello.attempt, why)
            connection.close()
            if status == handshake.OTHER_DATA:
                self.different[hello.rank] = hello.data
                self._barred(hello.rank)
        elif hello.direction == handshake.SIDE and self.on_side:
            self.on_side(hello.rank, connection)
        elif first is None:
            self._await_second(hello.rank, connection)
        else:
            self._admitted(hello, host, connection, first)

    def _status(self, hello: Hello) -> int:
        """Return WELCOME, or the reason of a refusal."""
        if hello.run != self._handshaker.run:
            return handshake.OTHER_RUN
        dials = hello.rank > self._rank or (hello.attempt and 0 < hello.rank < self._rank)  # a restarted one dials all
        if not dials or hello.attempt > self._retry or hello.direction == handshake.RETURNS or self._closing:
            return handshake.NOT_YOU
        if hello.direction == handshake.SIDE:
            return handshake.WELCOME if self.on_side else handshake.NOT_YOU
        known = self._attempts.get(hello.rank)
        if known is not None and hello.attempt <= known:
            return handshake.NOT_NEWER
        first = self._halves.get(hello.rank)
        if hello.direction == handshake.RECEIVES and (first is None or first[0] != hello.attempt):
            return handshake.NO_FIRST
        if not self._handshaker.holding.fits(hello.rank, hello.data):
            return handshake.OTHER_DATA
        return handshake.WELCOME

    def _await_second(self, rank: int, first: socket.socket) -> None:
        """Close a first connection if its second does not come."""

        def paired() -> bool:
            return self._halves.get(rank, (0, None))[1] is not first

        with self._changed:
            self._changed.wait_for(lambda: paired() or self._closing, timeouts.HANDSHAKE)
            if paired():
                return
            attempt, _ = self._halves.pop(rank)
            self.refused += not self._closing
            first.close()
        why = "its second connection did not come"
        self._known_peers[rank].warning("refused %s, attempt %d: %s", self._handshaker.names[rank], attempt, why)
