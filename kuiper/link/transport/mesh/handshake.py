"""The handshake of two processes: TCP, TLS, then a hello and its answer, both of fixed size.

Between two processes there are two connections, one per direction, because an SSL object must not
be read and written by two threads at once. The same side dials both.
"""

import hashlib
import socket
import ssl
import struct
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from kuiper.agent import timeouts
from kuiper.errors import HostError, ProtocolError
from kuiper.link.transport.mesh import tls
from kuiper.link.transport.mesh.holding import HOLDING_BYTES, Holding

SENDS, RECEIVES, RETURNS, SIDE = 0, 1, 254, 255
"""The direction of a connection, as seen from the side that dials; SIDE for one that carries no frames, see `side`."""
WELCOME, OTHER_RUN, NOT_YOU, NOT_NEWER, NO_FIRST, OTHER_DATA = range(6)
REFUSALS = {
    OTHER_RUN: "it belongs to another run",
    NOT_YOU: "this process may not join there under its rank or at its attempt",
    NOT_NEWER: "this rank has joined there already, or came too late",
    NO_FIRST: "the connection that should have come first is not there",
    OTHER_DATA: "it holds other data",
}
_QUEUE_SECONDS = 20 * 86400.0
"""As long as a socket can wait: poll counts milliseconds in 31 bits."""
_MAGIC = b"kuiper\x00\x02"  # the last byte is the version of everything on the wire
_HELLO = struct.Struct(f"<8sBBHII32s{HOLDING_BYTES}s")
_RETRY_SECONDS = 0.05
_REFUSALS_TAKEN = 40
SILENCE_SECONDS = 30
"""Seconds without a sign from the other end's kernel after which its host, or the network to it, counts as dead, unless
the spec says otherwise: `silence`.

TCP sends again after 0.2 s, 0.6 s, 1.4 s, ..., each wait twice the one before: in this time it recovers from a
cut of 10 s."""
_PROBES = 6
"""Times in that while that the other end's kernel is asked for a sign of life, where the connection is idle."""
_LOCAL_BUFFER_BYTES = 192 << 10
"""Three segments of the loopback device; below one a stream stands still between delayed acknowledgements."""


class FirstClosed(HostError):
    """The other side closed the first connection of a pair before the second was made. Both can be dialed again."""


@dataclass(frozen=True)
class Hello:
    """The first message of each side: its rank and its run.

    Attributes:
        rank: of the process that sends it.
        attempt: how often its agent has restarted it.
        run: SHA-256 of the run id.
        port: on which it listens itself, 0 if it does not.
        direction: SENDS or RECEIVES, as seen from the side that dials. In an answer, RETURNS if that rank has joined
            before, or came too late.
        status: in an answer, WELCOME or the reason of a refusal.
        data: digests of the data set that it holds.
    """

    rank: int
    attempt: int
    run: bytes
    port: int = 0
    direction: int = SENDS
    status: int = WELCOME
    data: bytes = bytes(HOLDING_BYTES)

    def pack(self) -> bytes:
        """Encode the hello."""
        return _HELLO.pack(_MAGIC, self.direction, self.status, self.port, self.rank, self.attempt, self.run, self.data)

    @staticmethod
    def unpack(data: bytes) -> Hello:
        """Decode a hello.

        Raises:
            ProtocolError: the bytes are not one.
        """
        magic, direction, status, port, rank, attempt, run, held = _HELLO.unpack(data)
        if magic != _MAGIC or direction not in (SENDS, RECEIVES, RETURNS, SIDE):
            raise ProtocolError(f"a connection begins with {magic.hex()} instead of a hello")
        return Hello(rank, attempt, run, port, direction, status, held)


@dataclass
class Handshaker:
    """Both sides of the handshake, with the identity of this process.

    Args:
        run_id: of the run.
        names: of the processes, by rank.
        credentials: folder with ca.pem, cert.pem and key.pem, or None for plain TCP.
        holding: the data set of this process.

    Attributes:
        answers: by rank, the last hello that has welcomed this process.
    """

    run_id: str
    names: list[str]
    credentials: Path | None
    holding: Holding = field(default_factory=Holding)
    silence: int = SILENCE_SECONDS
    run: bytes = field(init=False)
    answers: dict[int, Hello] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        self.run = hashlib.sha256(self.run_id.encode()).digest()
        self._server = tls.server_context(self.credentials) if self.credentials else None
        self._client = tls.client_context(self.credentials) if self.credentials else None

    def answer(self, connection: socket.socket) -> Hello:
        """Do the TLS handshake on an accepted, wrapped connection and read the hello, within timeouts.HANDSHAKE.

        The caller decides whether to admit the process, and closes the connection.

        Returns:
            A hello whose rank is the one that the certificate names.

        Raises:
            OSError: the other side closed, sent nothing in time, or has no certificate of this run.
            ProtocolError: its message is not a hello, or contradicts its certificate.
        """
        deadline = time.monotonic() + timeouts.HANDSHAKE
        connection.settimeout(timeouts.HANDSHAKE)
        if isinstance(connection, ssl.SSLSocket):
            try:
                connection.do_handshake()
            except ssl.SSLError:
                _await_reading(connection, deadline)
                raise
        hello = Hello.unpack(_read(connection, deadline))
        if hello.rank >= len(self.names):
            raise ProtocolError(f"a hello claims rank {hello.rank} of {len(self.names)}")
        self._check_name(connection, hello.rank)
        return hello

    def wrap(self, raw: socket.socket) -> socket.socket:
        """Prepare an accepted connection for `answer`; `raw` must not be used any more.

        Raises:
            OSError: it is closed already.
        """
        if self._server is None:
            return raw
        return self._server.wrap_socket(raw, server_side=True, do_handshake_on_connect=False)

    def dial(
        self, rank: int, host: str, port: int, hello: Hello, timeout: float, queued: bool = False
    ) -> socket.socket:
        """Connect to a process; try again until the timeout (seconds) while it cannot be reached.

        The agent of a `queued` process holds its port open: the connection is made although nobody answers yet,
        and this waits for as long as it lasts. The timeout begins again when it breaks.

        Raises:
            HostError: nobody answers in time, it is another process, or it refuses this one.
            FirstClosed: this is the second connection, and it came too late.
            DifferentData: it refuses this process because of its data set.
        """
        who = f"{self.names[rank]} at {host}:{port}"
        deadline = time.monotonic() + timeout
        refused = 0
        problem: OSError
        while True:
            began = time.monotonic()
            try:
                return self._dial_once(rank, host, port, hello, deadline, queued)
            except ssl.SSLError as error:
                if not isinstance(error, ssl.SSLEOFError):
                    raise HostError(
                        f"{who} and this process do not accept each other: {error}",
                        "both need certificates of one run that have not expired",
                    ) from error
                problem = error
            except ProtocolError as error:
                raise HostError(
                    f"{who} and this process do not accept each other: {error.message}",
                    "is the address that of this run, and is no second process of this rank up?",
                ) from error
            except ConnectionRefusedError as error:  # it listened before it wrote its address: it is gone
                problem, refused = error, refused + 1
            except OSError as error:
                problem = error
            if queued and time.monotonic() - began > 2 * timeouts.HANDSHAKE:  # it was connected
                deadline = time.monotonic() + timeout
            if time.monotonic() + _RETRY_SECONDS > deadline or refused > _REFUSALS_TAKEN:
                raise HostError(
                    f"{who} cannot be reached: {problem}",
                    "is the process up, and does a firewall let this host through to that port?",
                ) from problem
            time.sleep(_RETRY_SECONDS)

    def _dial_once(self, rank: int, host: str, port: int, hello: Hello, deadline: float, queued: bool) -> socket.socket:
        patience = max(min(timeouts.HANDSHAKE, deadline - time.monotonic()), 0.01)
        connection = socket.create_connection((host, port), timeout=patience)
        try:
            tune(connection, connection.getpeername()[0], self.silence)
            if queued:
                patience = _QUEUE_SECONDS
                connection.settimeout(patience)
            if self._client is not None:
                connection = self._client.wrap_socket(connection)
            self._check_name(connection, rank)
            connection.sendall(hello.pack())
            # The other side may admit this hello however late it is, and would then refuse a second one.
            answer = Hello.unpack(_read(connection, max(deadline, time.monotonic() + patience)))
            if answer.run != self.run or answer.status == OTHER_RUN:
                raise ProtocolError(REFUSALS[OTHER_RUN])
            if answer.status == OTHER_DATA:
                error = self.holding.refused(self.names[rank], answer.data)
                raise error.because(error.cause, [self.names[rank]])
            if answer.status == NO_FIRST:
                raise FirstClosed(
                    f"the handshake with {self.names[rank]} at {host}:{port} was too slow: {REFUSALS[NO_FIRST]}",
                    "is one of the two hosts overloaded? A slow host needs a larger join_timeout",
                )
            if answer.status != WELCOME or answer.rank != rank:
                raise ProtocolError(REFUSALS.get(answer.status, f"it says it is rank {answer.rank}"))
            connection.settimeout(None)
            self.answers[rank] = answer
            return connection
        except BaseException:
            connection.close()
            raise

    def _check_name(self, connection: socket.socket, rank: int) -> None:
        if not isinstance(connection, ssl.SSLSocket):
            return  # `security: none`: the hello is trusted
        name = tls.identity(connection, self.run_id)
        if name != self.names[rank]:
            raise ProtocolError(f"a certificate of {name} was shown for {self.names[rank]}")


def tune(connection: socket.socket, peer: str, silence: int) -> None:
    """Set the options of a connection: small frames leave at once, a host that vanished is noticed.

    Between hosts the kernel chooses buffer sizes, because a size set by hand stops its tuning. On one
    host the kernel would let several MB per stream pile up, and rows would leave the cache before they are read.

    Args:
        peer: address of the other end.
        silence: seconds until it counts as dead.
    """
    if connection.getsockname()[0] in (peer, f"::ffff:{peer}"):
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            connection.setsockopt(socket.SOL_SOCKET, option, _LOCAL_BUFFER_BYTES)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    probe = max(1, silence // _PROBES)
    _set(connection, "TCP_KEEPIDLE", probe)
    _set(connection, "TCP_KEEPALIVE", probe)  # its name on macOS
    _set(connection, "TCP_KEEPINTVL", probe)
    _set(connection, "TCP_KEEPCNT", silence // probe - 1)


def expect_no_silence(incoming: socket.socket, silence: int) -> None:
    """Let a stream that is only read fail if the bytes written in its handshake are not acknowledged.

    This is not done on a stream that is written: there a live peer that does not read would be cut off. If its
    host is gone, the stream from it shows that, however slowly the peer reads.
    """
    _set(incoming, "TCP_USER_TIMEOUT", 1000 * silence)


def _set(connection: socket.socket, name: str, value: int) -> None:
    if hasattr(socket, name):  # not every system has all of them
        connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def shut(connection: socket.socket) -> None:
    """Wake every thread that waits on the connection; the thread that owns it closes it.

    This calls the method of the plain socket, because SSLSocket.shutdown removes the TLS state that a
    running thread uses.
    """
    with suppress(OSError):  # the other side was quicker
        socket.socket.shutdown(connection, socket.SHUT_RDWR)


def _read(connection: socket.socket, deadline: float) -> bytes:
    """Read a hello, with one deadline for all of it, so that single bytes do not extend the wait."""
    data = b""
    while len(data) < _HELLO.size:
        left = deadline - time.monotonic()
        if left <= 0:
            raise TimeoutError("no hello in time")
        connection.settimeout(min(left, _QUEUE_SECONDS))
        more = connection.recv(_HELLO.size - len(data))
        if not more:
            raise ConnectionResetError("it closed before its hello was complete")
        data += more
    return data


def _await_reading(connection: socket.socket, deadline: float) -> None:
    """Wait until a refused peer has read the reason: to close at once would discard what it has not read yet."""
    with suppress(OSError):  # it is gone
        socket.socket.shutdown(connection, socket.SHUT_WR)
        while socket.socket.recv(connection, 4096) and time.monotonic() < deadline:
            pass
