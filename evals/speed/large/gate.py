"""Hold a training process before each step, so that the benchmark can give contenders turns."""

import os
import socket
import sys
from collections.abc import Iterator
from functools import cache


@cache
def _connection(path: str) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    connection.connect(path)
    return connection


@cache
def wait(path: str, step: int) -> None:
    """Report that this process has reached a step, and wait for permission to go on; once per step."""
    _connection(path).send(str(os.getpid()).encode())
    if not _connection(path).recv(1):
        os._exit(1)


def steps(count: int, path: str) -> Iterator[int]:
    """Iterate over the steps of a baseline, and wait before each."""
    for step in range(count):
        wait(path, step)
        yield step


def schedule(step: int, steps: int, *, path: str, has_observer: bool) -> float:
    """Return a constant learning rate. As a job's schedule, this function runs in every step.

    An observer, which has rank 0, calls it too, but does not train.
    """
    if not (has_observer and sys.argv[2] == "0"):
        wait(path, step)
    return 1.0
