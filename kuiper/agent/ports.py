"""Bind the port of a process, and check that a server can be reached."""

from __future__ import annotations

import contextlib
import os
import socket
import stat
import time

from . import timeouts
from .files import answer, read
from .protocol import NAME_UNKNOWN, NOT_REACHED, PORTS_TAKEN, Connected, Listening, StartError

BACKLOG = 1024


def listen(address: str, ports: str | None) -> socket.socket:
    """Listen on the first free port of a range, or raise StartError.

    Args:
        address: "" for all IPv4 and IPv6 addresses of this host.
        ports: "first-last"; None for any port.
    """
    both = not address and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both else socket.AF_INET
    first, _, last = (ports or "0").partition("-")
    problem = "none of them is a port"
    for port in range(int(first), int(last or first) + 1):
        try:
            return socket.create_server((address, port), family=family, backlog=BACKLOG, dualstack_ipv6=both)
        except OSError as error:
            problem = os.strerror(error.errno) if error.errno else str(error)  # Its own text repeats the address.
    raise StartError("cannot listen: ports %s: %s" % (ports, problem), PORTS_TAKEN)


def reach(host: str, port: int) -> None:
    """Connect to a server, or raise StartError after trying for some seconds."""
    deadline = time.monotonic() + timeouts.REACH
    while True:
        try:
            return socket.create_connection((host, port), timeouts.REACH / 2).close()
        except OSError as error:
            if time.monotonic() > deadline:
                code = NAME_UNKNOWN if isinstance(error, socket.gaierror) else NOT_REACHED
                raise StartError("cannot reach the server at %s port %d: %s" % (host, port, error), code) from error
        time.sleep(0.2)


def reach_command(words: list[str]) -> int:
    """Run `reach FILE`: connect to the server of an endpoint file, if that has been written."""
    if server := read(words[0]):
        reach(server["host"], server["port"])
    return 0


def is_refused(host: str, port: int) -> bool:
    """Tell if a host answers that nothing listens on a port. One that is silent may only be cut off."""
    try:
        socket.create_connection((host, port), timeouts.REACH / 2).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def socket_folder() -> str:
    """Return a folder for Unix sockets that only this user can enter.

    It is in /tmp, whatever TMPDIR says: all commands must find the same folder, and macOS limits the path of a socket
    to 103 bytes.

    Raises:
        OSError: it cannot be made, or it exists and is not private.
    """
    path = "/tmp/kuiper-%d" % os.getuid()
    with contextlib.suppress(FileExistsError):
        os.mkdir(path, 0o700)
    found = os.lstat(path)
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or found.st_mode & 0o077:
        raise PermissionError("%s is not a private folder of this user: remove it" % path)
    return path


def listen_command(words: list[str]) -> int:
    """Run `listen PORTS TOKEN COUNT SECONDS`: listen in the background, for the network check before a submit.

    The listener echoes messages that begin with TOKEN. It ends after COUNT different ones, or after SECONDS.
    """
    token, count, deadline = words[1].encode(), int(words[2]), time.monotonic() + float(words[3])
    try:
        listener = listen("", words[0])
    except StartError as error:
        answer(Listening(error=error.args[0]))
        return 0
    pid = os.fork()
    if pid:
        answer(Listening(port=listener.getsockname()[1], pid=pid))
        return 0
    os.setsid()
    for number in range(3):
        os.dup2(os.open(os.devnull, os.O_RDWR), number)
    listener.settimeout(1)
    seen: set[bytes] = set()
    while len(seen) < count and time.monotonic() < deadline:
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            connection.settimeout(1)
            message = connection.recv(1024)
            if message.startswith(token):
                seen.add(message)
                if len(seen) == count:  # before the last answer, so that the job finds the port free
                    listener.close()
                connection.sendall(message)
    os._exit(0)


def connect_command(words: list[str]) -> int:
    """Run `connect HOST PORT MESSAGE`. The echo proves that HOST leads to our listener, and not to another machine."""
    message = words[2].encode()
    try:
        with socket.create_connection((words[0], int(words[1])), timeouts.REACH) as connection:
            connection.sendall(message)
            error = "" if connection.recv(1024) == message else "another program answers there"
        answer(Connected(error=error, name_unknown=False))
    except OSError as failure:
        answer(Connected(error=str(failure), name_unknown=isinstance(failure, socket.gaierror)))
    return 0
