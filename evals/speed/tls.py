"""CPU seconds per GB of TLS, for each way to send and to receive, beside what no way can save.

    python -m evals.speed.tls [--senders 4] [--turns 15]

Each sender is a process with a row of 100 MB; one process receives them, with a thread a connection, as a server does.
The ways take turns, so that what else the machine does falls on all alike. Writes tls.md beside this file.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

import numpy as np

from evals.machine import measured_with
from kuiper.identity.certificates import issue
from kuiper.link.transport.mesh import tls
from kuiper.link.transport.mesh.handshake import SILENCE_SECONDS, tune
from kuiper.link.transport.mesh.receive import receive_function

ROW, PIECE, RECORD = 100_000_000, 256 << 10, 16 << 10
Move = Callable[[memoryview], object]
End = Callable[[socket.socket, Path], Move]
"""Makes one end of a connection, given the folder of the certificates."""


def send(raw: socket.socket, folder: Path) -> Move:
    return tls.client_context(folder).wrap_socket(raw).sendall


def receive(raw: socket.socket, folder: Path) -> Move:
    return receive_function(tls.server_context(folder).wrap_socket(raw, server_side=True))


def receive_blocking(raw: socket.socket, folder: Path) -> Move:
    connection = tls.server_context(folder).wrap_socket(raw, server_side=True)

    def move(row: memoryview) -> None:
        got = 0
        while got < len(row):
            got += connection.recv_into(row[got:])

    return move


def send_corked(raw: socket.socket, folder: Path) -> Move:
    connection = tls.client_context(folder).wrap_socket(raw)

    def move(row: memoryview) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        connection.sendall(row)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)

    return move


def in_memory(raw: socket.socket, context: ssl.SSLContext) -> tuple[ssl.SSLObject, ssl.MemoryBIO, ssl.MemoryBIO]:
    """Shake hands; return a TLS object that makes no system calls, with its input and its output."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    secure = context.wrap_bio(incoming, outgoing, server_side=context.protocol == ssl.PROTOCOL_TLS_SERVER)
    while True:
        try:
            secure.do_handshake()
        except ssl.SSLWantReadError:
            raw.sendall(outgoing.read())
            incoming.write(raw.recv(RECORD))
        else:
            raw.sendall(outgoing.read())
            return secure, incoming, outgoing


def send_pieces(raw: socket.socket, folder: Path) -> Move:
    secure, _, outgoing = in_memory(raw, tls.client_context(folder))

    def move(row: memoryview) -> None:
        for start in range(0, len(row), PIECE):
            secure.write(row[start : start + PIECE])
            raw.sendall(outgoing.read())

    return move


def receive_pieces(raw: socket.socket, folder: Path) -> Move:
    secure, incoming, _ = in_memory(raw, tls.server_context(folder))
    piece = memoryview(bytearray(PIECE))

    def move(row: memoryview) -> None:
        got = 0
        while got < len(row):
            try:
                got += secure.read(RECORD, row[got:])
            except ssl.SSLWantReadError:
                incoming.write(piece[: raw.recv_into(piece)])

    return move


class Way(NamedTuple):
    sender: End
    receiver: End
    connections: int = 1


WAYS = {
    "plain": Way(lambda raw, _: raw.sendall, lambda raw, _: receive_function(raw)),
    "TLS, as the mesh": Way(send, receive),
    "TLS, as the mesh, repeated": Way(send, receive),
    "TLS, a loop of `recv_into`": Way(send, receive_blocking),
    "TLS, two connections per peer": Way(send, receive, 2),
    "TLS, corked": Way(send_corked, receive),
    "TLS, writes of 256 kB": Way(send_pieces, receive),
    "TLS, reads of 256 kB": Way(send, receive_pieces),
    "TLS, both of 256 kB": Way(send_pieces, receive_pieces),
}


def timed(moves: list[Move], rows: np.ndarray) -> float:
    """Move an equal part of the rows through each connection at once; return this process's processor seconds."""
    start = time.process_time()
    with ThreadPoolExecutor(len(moves)) as threads:
        list(threads.map(lambda move, part: move(part.data), moves, np.split(rows, len(moves))))
    return time.process_time() - start


def tuned(raw: socket.socket) -> socket.socket:
    tune(raw, raw.getpeername()[0], SILENCE_SECONDS)
    return raw


def sender(address: tuple[str, int], folder: Path, pipe: Connection) -> None:
    """Send a row in each way that the pipe names, and answer with the processor seconds."""
    moves = {
        name: [way.sender(tuned(socket.create_connection(address)), folder) for _ in range(way.connections)]
        for name, way in WAYS.items()
    }
    row = np.ones(ROW, np.uint8)
    while True:
        pipe.send(timed(moves[pipe.recv()], row))


def measure(senders: int, turns: int, folder: Path) -> dict[str, np.ndarray]:
    """Return, for each way, the median seconds a GB: of the senders, of the receiver, of the clock."""
    listener = socket.create_server(("127.0.0.1", 0))
    moves: dict[str, list[Move]] = {name: [] for name in WAYS}
    pipes = []
    for _ in range(senders):
        here, there = multiprocessing.Pipe()
        multiprocessing.Process(target=sender, args=(listener.getsockname(), folder, there), daemon=True).start()
        pipes.append(here)
        for name, way in WAYS.items():
            moves[name] += [way.receiver(tuned(listener.accept()[0]), folder) for _ in range(way.connections)]
    rows = np.empty(senders * ROW, np.uint8)
    seconds: dict[str, list[tuple[float, float, float]]] = {name: [] for name in WAYS}
    for name in turns * list(WAYS):
        rows.fill(0)
        start = time.perf_counter()
        for pipe in pipes:
            pipe.send(name)
        received = timed(moves[name], rows)
        seconds[name].append((sum(pipe.recv() for pipe in pipes), received, time.perf_counter() - start))
        assert rows.all(), name
    return {name: np.median(each, axis=0) / (rows.size / 1e9) for name, each in seconds.items()}


def cipher_seconds() -> float:
    """Return the processor seconds a GB of the cipher alone, on one record that stays in the cache."""
    words = ["openssl", "speed", "-mr", "-seconds", "3", "-bytes", str(RECORD), "-evp", "aes-256-gcm"]
    return 1e9 / float(subprocess.run(words, capture_output=True, text=True, check=True).stdout.rpartition(":")[2])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--senders", type=int, default=4)
    parser.add_argument("--turns", type=int, default=15)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        for name, content in issue("tls", ["ps"], 3600)["ps"].items():
            Path(folder, name).write_bytes(content)
        measured = measure(options.senders, options.turns, Path(folder))
    lines = ["| method | send | receive | both | GB/s |", "|---|---|---|---|---|"]
    for name, (sent, received, clock) in measured.items():
        lines.append(f"| {name} | {sent:.2f} | {received:.2f} | {sent + received:.2f} | {1 / clock:.2f} |")
    sent, received = measured["plain"][:2] + cipher_seconds()
    most = len(os.sched_getaffinity(0)) / (sent + received)
    lines += [
        f"| lower bound: plain + cipher | {sent:.2f} | {received:.2f} | {sent + received:.2f} | {most:.2f} |",
        "",
        f"CPU seconds per GB, medians of {options.turns} turns, {options.senders} senders.",
        f"{measured_with()} {ssl.OPENSSL_VERSION}.",
    ]
    Path(__file__).with_suffix(".md").write_text("\n".join([*lines, ""]))
    print("\n".join(lines))


if __name__ == "__main__":
    main()
