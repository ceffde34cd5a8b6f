"""Sockets that a process listens on, and whether a server can be connected to."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import time
from typing import Any

BACKLOG = 1024
REACH_SECONDS = 6.0


def listen(address: str, ports: str | None) -> socket.socket:
    """Return a socket that listens on the first of `ports` ("first-last"; None: any) that is free.

    The address "" is every one of this host's, of IPv4 and of IPv6.
    """
    both = not address and has_ipv6()
    first, _, last = (ports or "0").partition("-")
    problem = "none of them is a port"
    for port in range(int(first), int(last or first) + 1):
        listener = socket.socket(socket.AF_INET6 if both else socket.AF_INET)
        try:
            if both:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((address, port))
            listener.listen(BACKLOG)
            return listener
        except OSError as error:
            listener.close()
            problem = error.strerror or str(error)
    raise OSError("ports %s: %s" % (ports, problem))


def has_ipv6() -> bool:
    """Return whether one socket here can listen on IPv6 and IPv4."""
    try:
        with socket.socket(socket.AF_INET6) as trial:
            trial.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            trial.bind(("::", 0))
        return True
    except (OSError, AttributeError):  # not in this kernel, or switched off
        return False


def reach(server: dict[str, Any] | None) -> str:
    """Return '' once {host, port} can be connected to, or why not after some seconds."""
    deadline = time.monotonic() + REACH_SECONDS
    while server:
        try:
            socket.create_connection((server["host"], server["port"]), REACH_SECONDS / 2).close()
            break
        except OSError as error:
            if time.monotonic() > deadline:
                return "cannot reach the server at %s port %d: %s" % (server["host"], server["port"], error)
        time.sleep(0.2)
    return ""


def listen_command(words: list[str]) -> int:
    """Listen on one of PORTS in the background, and print {port, pid} or {error}.

    Args:
        words: PORTS TOKEN COUNT SECONDS. The listener echoes messages that begin with TOKEN. It ends after COUNT
            different ones, or after SECONDS.
    """
    token, count, deadline = words[1].encode(), int(words[2]), time.monotonic() + float(words[3])
    try:
        listener = listen("", words[0])
    except OSError as error:
        print(json.dumps({"error": str(error)}))
        return 0
    pid = os.fork()
    if pid:
        print(json.dumps({"port": listener.getsockname()[1], "pid": pid}))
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
    """Send MESSAGE to the listener at HOST PORT, and print {error}, which is empty if the message came back."""
    message = words[2].encode()
    try:
        with socket.create_connection((words[0], int(words[1])), REACH_SECONDS) as connection:
            connection.sendall(message)
            error = "" if connection.recv(1024) == message else "another program answers there"
    except (OSError, UnicodeError) as failure:
        error = str(failure)
    print(json.dumps({"error": error}))
    return 0
