"""Receive bytes into given memory, with few system calls and few threads at work at once."""

import os
import queue
import select
import socket
import ssl
from collections.abc import Callable

_MOST_AT_ONCE = 1 << 30
"""Bytes that one call receives at most: some systems count in a C int."""
_RECORD_BYTES = 16384
_RECORDS_A_TURN = 64
_turns: queue.SimpleQueue[None] = queue.SimpleQueue()
for _ in range(os.cpu_count() or 1):
    _turns.put(None)


def receive_function(connection: socket.socket) -> Callable[[memoryview], int]:
    """Return a function that fills a view with bytes from the connection.

    It returns the number of bytes that came before the connection ended. Only the thread that calls it may
    read from the connection from here on.
    """
    if isinstance(connection, ssl.SSLSocket):
        return _Decrypting(connection)
    return lambda view: _received(connection, view)


def _received(connection: socket.socket, view: memoryview) -> int:
    """Receive from a plain socket, a whole row in one system call."""
    got, size = 0, len(view)
    while got < size:
        count = connection.recv_into(view[got:], min(size - got, _MOST_AT_ONCE), socket.MSG_WAITALL)
        if not count:
            break
        got += count
    return got


class _Decrypting:
    """A receive function for TLS, which decrypts 16 kB at a time and takes the interpreter's lock for each.

    With a thread per peer those locks cost more than the decryption. So threads take turns, as many at a
    time as there are cores, and only while there is something to read: no peer can keep a turn.
    """

    def __init__(self, connection: ssl.SSLSocket) -> None:
        connection.setblocking(False)
        self._connection = connection
        # `recv_into` makes three calls in Python on its way here, a tenth of the time that a record takes.
        self._read = connection._sslobj.read  # type: ignore[attr-defined]
        self._problem = 0
        """The connection's error. Once it has been read, the connection only shows an end of file."""
        self._readable = select.poll()
        self._readable.register(connection, select.POLLIN)

    def __call__(self, view: memoryview) -> int:
        got = self._fill(view)
        if got < len(view) and self._problem:
            raise OSError(self._problem, os.strerror(self._problem))
        return got

    def _fill(self, view: memoryview) -> int:
        got, size, read = 0, len(view), self._read
        while got < size:
            _turns.get()
            try:
                for _ in range(_RECORDS_A_TURN):
                    count = read(_RECORD_BYTES, view[got:])  # or as many as the view has
                    got += count
                    if not count or got == size:
                        return got
                continue
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLEOFError, BrokenPipeError:  # OpenSSL answers an end of file with an alert.
                return got
            finally:
                _turns.put(None)
            [(_, events)] = self._readable.poll()
            if events & select.POLLERR:  # what came before is read first
                error = self._connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                self._problem = self._problem or error
        return got
