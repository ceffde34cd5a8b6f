"""The way into the queue of a host: its name, and the request that adds processes to it.

Two commands that start a queue at once get the same one (see door.py).

A request is one JSON object, {env, folders}, and the answer is one line for each folder: "ready", or why not. With
{withdraw: folders}, the queue lets go of those that have not begun, and says "withdrawn" of each.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import resource
import socket
import struct
import subprocess
import sys
import time
from contextlib import suppress
from typing import Any

from .protocol import PROCESS_MARKER, PROGRAM, RUN_MARKER
from .system import HAS_PROC, namespace, socket_folder, usable_cores

PATIENCE = 30.0
"""Seconds that a queue may take to be there and to answer."""
POLL = 0.02


def name_of(folder: str) -> str:
    """Return the name of the queue for a process's folder.

    There is one for each folder of runs, program, and set of limits that processes inherit: what waits in a queue is
    started by it, and must get the limits that it was submitted under.
    """
    runs = os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(folder))))
    umask = os.umask(0)
    os.umask(umask)
    limits = {name: resource.getrlimit(getattr(resource, name)) for name in dir(resource) if name.startswith("RLIMIT_")}
    spaces = [namespace(kind) for kind in ("mnt", "pid")]
    whole = [
        os.getuid(),
        runs,
        PROGRAM,
        sys.executable,
        spaces,
        umask,
        os.nice(0),
        usable_cores(),
        limits,
    ]
    return hashlib.sha256(json.dumps(whole, sort_keys=True).encode()).hexdigest()[:32]


def enqueue(folders: list[str]) -> dict[str, str]:
    """Add processes to the queue of this host, which is started unless it is there.

    Returns:
        What it said of each folder.

    Raises:
        OSError: it cannot be started or does not answer.
    """
    by_queue: dict[str, list[str]] = {}
    for folder in folders:
        by_queue.setdefault(name_of(folder), []).append(folder)
    said: dict[str, str] = {}
    for name, own in by_queue.items():
        said.update(zip(own, ask(name, own)))
    return said


def ask(name: str, folders: list[str]) -> list[str]:
    """Return the queue's answers; starts one again where it ends at this moment, as it has nothing left to do."""
    request = {"env": dict(os.environ), "folders": folders}
    deadline, queue = time.monotonic() + PATIENCE, None
    while time.monotonic() < deadline:
        try:
            answers = answers_to(name, request)
        except TimeoutError:
            break
        if len(answers) == len(folders):
            return answers
        if queue and queue.poll():
            raise OSError("the queue of this host ended at once: see %s/log" % folders[0])
        if not queue or queue.poll() == 0:  # another one had the name, and has ended
            queue = start_queue(name, folders[0])
        time.sleep(POLL)
    raise OSError("the queue of this host does not answer")


def answers_to(name: str, request: dict[str, Any]) -> list[str]:
    """Return the queue's answers to a request; none if it is not there, is about to end, or many ask at once.

    Raises:
        TimeoutError: it does not answer.
        PermissionError: it is another user's.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(PATIENCE)
        try:
            connection.connect(address(name))
            check_peer(connection)
            connection.sendall(json.dumps(request).encode())
            connection.shutdown(socket.SHUT_WR)
            return read_all(connection).decode().splitlines()
        except (ConnectionError, BlockingIOError, FileNotFoundError):
            return []


def start_queue(name: str, folder: str) -> subprocess.Popen[bytes]:
    """Start a queue, which ends at once if there is one already; it writes into the log of its first process."""
    env = {key: value for key, value in os.environ.items() if key not in (RUN_MARKER, PROCESS_MARKER)}
    with open(os.path.join(folder, "log"), "ab") as log:
        return subprocess.Popen(
            [sys.executable, "-I", PROGRAM, "queue", name],
            env=env,
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=log,
            start_new_session=True,
        )


def read_all(connection: socket.socket) -> bytes:
    """Return what the other end sends until it has no more to say."""
    data = bytearray()
    while True:
        chunk = connection.recv(1 << 16)
        if not chunk:
            return bytes(data)
        data += chunk


CREDENTIALS = struct.Struct("3i")  # pid, user, group


def address(name: str) -> str:
    """Return the address of the queue of that name."""
    return "\0kuiper-queue-%s" % name if HAS_PROC else os.path.join(socket_folder(), "queue-%s" % name)


def take(name: str) -> socket.socket | None:
    """Bind the address of a queue for the rest of this process's life; None if another process has it."""
    path, door = address(name), socket.socket(socket.AF_UNIX)
    try:
        if not HAS_PROC:
            fcntl.flock(os.open(path + ".lock", os.O_RDWR | os.O_CREAT, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)
            with suppress(FileNotFoundError):
                os.unlink(path)  # of an earlier queue
        door.bind(path)
    except OSError:
        door.close()
        return None
    return door


def check_peer(connection: socket.socket) -> None:
    """Make sure that the other end is this user's.

    Raises:
        OSError: it is another user's.
    """
    if HAS_PROC:
        _, user, _ = CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))
        if user != os.getuid():
            raise PermissionError("the queue's name on this host is in use by user %d" % user)


def withdraw_command(folders: list[str]) -> int:
    """Print {withdrawn: those of FOLDER... that waited, which nothing starts now}."""
    by_queue: dict[str, list[str]] = {}
    for folder in folders:
        by_queue.setdefault(name_of(folder), []).append(folder)
    said: dict[str, str] = {}
    for name, own in by_queue.items():
        said.update(zip(own, answers_to(name, {"withdraw": own})))
    print(json.dumps({"withdrawn": [folder for folder, line in said.items() if line == "withdrawn"]}))
    return 0
