"""Spread processes over the GPUs where no queue has chosen their cards, as under Slurm or without nvidia-smi."""

import socket
from collections.abc import Mapping, Sequence
from typing import Any

MASK = "CUDA_VISIBLE_DEVICES"
_MOST = 1024
"""Processes per GPU that are counted."""
_held: list[socket.socket] = []


def competitors(processes: Sequence[Mapping[str, Any]], rank: int) -> list[int]:
    """Return the ranks of a job that have the same `host` and `device` as one rank, including that one."""
    own = processes[rank]
    return [i for i, other in enumerate(processes) if (other["host"], other["device"]) == (own["host"], own["device"])]


def preferred_gpu(processes: Sequence[Mapping[str, Any]], rank: int, count: int) -> int:
    """Return which of `count` idle GPUs a process takes. A job's processes take them in turn, the server last."""
    ranks = competitors(processes, rank)
    return (ranks.index(rank) - (ranks[0] == 0)) % len(ranks) % count


def claim_least_used(gpus: Sequence[str], preferred: int) -> int:
    """Return the position of the GPU with the fewest kuiper processes, and count this process there until it ends.

    A process claims a place on a GPU by binding a name in Linux's abstract socket namespace. That is atomic, leaves no
    file, and is released however the process ends. Nothing listens on the socket.

    Args:
        gpus: indices or UUIDs on this host.
        preferred: the position that wins a tie; those after it come next.
    """
    claim = socket.socket(socket.AF_UNIX)
    for place in range(_MOST):
        for position in (*range(preferred, len(gpus)), *range(preferred)):
            try:
                claim.bind(f"\0kuiper-gpu-{gpus[position]}-{place}")
            except OSError:  # taken
                continue
            _held.append(claim)
            return position
    claim.close()
    return preferred
