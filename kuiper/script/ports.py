"""Let the scripts of one user take turns on the fixed ports of a host."""

import fcntl
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kuiper.agent import files
from kuiper.agent.protocol import PULSE, WAITING

_TICK = 0.25


def claim_ports(ports: Sequence[int], folder: Path) -> None:
    """Wait until no other job has these ports, and keep them until this process ends. `status` shows the wait."""
    for port in sorted(ports):  # In one order, two jobs cannot wait for each other.
        from kuiper.agent.folders import show_waiting  # Sockets are slow to import, and most jobs name no port.
        from kuiper.agent.ports import socket_folder

        lock = os.open(f"{socket_folder()}/port-{port}.lock", os.O_WRONLY | os.O_CREAT, 0o600)
        if _take(lock):
            continue
        show_waiting(str(folder), f"waiting for port {port}, which another job's script names too", again=True)
        try:
            while not _take(lock):
                if pulse := os.environ.get(PULSE):  # The wait is no hang.
                    Path(pulse).touch()
                time.sleep(_TICK)
        finally:
            files.remove(str(folder), WAITING)


def _take(lock: int) -> bool:
    with suppress(BlockingIOError):
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False
