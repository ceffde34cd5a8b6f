"""Placement of a job: which process runs where, and which nodes it hosts."""

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import TYPE_CHECKING, Any, NamedTuple

from kuiper._base.roles import OBSERVER, SERVER, WORKER
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.spec.job import Spec, Worker

FIRST = "ps"


class Slot(NamedTuple):
    """Host, device and interpreter of a process."""

    host: str
    device: str
    python: str


@dataclass(frozen=True)
class PlacedProcess:
    """One OS process of a job, where it runs and what it hosts.

    Attributes:
        name: "ps" (the first), "ps_2", ..., "worker_1", ...; also its folder in the run directory.
        host: where it runs.
        rank: 0 is the first server (or the observer); servers, then workers follow.
        role: of its nodes: server, worker or observer.
        device: "cpu"; "cuda:i", i counted among the GPUs that CUDA_VISIBLE_DEVICES leaves on that host;
            "cuda", one of the GPUs that it finds there; or "auto", as "cuda" where there is a GPU, else the CPU.
        nodes: ids of those that it hosts; a simulation hosts all, and names none.
        python: its interpreter.
    """

    name: str
    host: str
    rank: int = 0
    role: str = SERVER
    device: str = "cpu"
    nodes: list[int] = field(default_factory=list)
    python: str = sys.executable

    def record(self) -> dict[str, Any]:
        """Return what the resolved configuration says of it."""
        about = {"name": self.name, "host": self.host, "device": self.device}
        return about | {"role": self.role, "nodes": self.nodes}


def assign_processes(
    spec: Spec, num_workers: int, num_servers: int, simulate: bool, device: str
) -> list[PlacedProcess]:
    """Assign the processes of a job to its hosts, by rank; each hosts a contiguous block of nodes.

    Args:
        spec: its hosts, in the order of ps_ip and worker_ips.
        num_workers: nodes 0..num_workers-1 to share out; blocks differ by at most one node.
        num_servers: nodes from num_workers on, shared out likewise; 0 in a job of peers, whose first process observes.
        simulate: one process that hosts everything.
        device: of processes for which the spec names no GPU: auto, cpu or cuda.
    """
    if simulate:
        [slot] = _slots([spec.runs_on], device) if spec.runs_on else [Slot(LOCAL, device, sys.executable)]
        return [PlacedProcess(FIRST, **slot._asdict())]
    from kuiper.spec.launcher_block import servers_lack_gpus  # loads the schema, which `status` does without

    in_group = num_servers and spec.job_conf.get("transport") == "collective"  # NCCL needs a GPU for each member
    servers = _slots(spec.ps_ip, "cpu" if servers_lack_gpus(spec.launcher) and not in_group else device)
    workers = _slots(spec.worker_ips, device)
    role = SERVER if num_servers else OBSERVER
    named = [FIRST, *(f"{FIRST}_{number}" for number in range(2, len(servers) + 1))]
    placed = [
        PlacedProcess(name, **slot._asdict(), role=role, nodes=nodes)
        for name, slot, nodes in zip(
            named, servers, _blocks(num_workers, max(num_servers, 1), len(servers)), strict=True
        )
    ] + [
        PlacedProcess(f"worker_{number}", **slot._asdict(), role=WORKER, nodes=nodes)
        for number, (slot, nodes) in enumerate(zip(workers, _blocks(0, num_workers, len(workers)), strict=True), 1)
    ]
    return [replace(process, rank=rank) for rank, process in enumerate(placed)]


def assign_ranks(spec: Spec, device: str) -> list[PlacedProcess]:
    """Assign the processes of a script job to its hosts. They host no nodes."""
    if spec.mode == "simulate":
        return assign_processes(spec, 0, 1, True, device)
    return [
        PlacedProcess(f"worker_{rank}" if rank else FIRST, rank=rank, role=WORKER if rank else SERVER, **slot._asdict())
        for rank, slot in enumerate(_slots([*spec.ps_ip, *spec.worker_ips], device))
    ]


def _slots(entries: Sequence[Worker], device: str) -> list[Slot]:
    """Return what there is to know of each process of the entries of worker_ips or ps_ip."""
    return [
        Slot(entry.host, f"cuda:{entry.gpus[index]}" if entry.gpus else device, entry.python or sys.executable)
        for entry in entries
        for index in range(entry.processes)
    ]


def _blocks(first: int, nodes: int, processes: int) -> list[list[int]]:
    """Return the nodes first, first + 1, ... in blocks, one for each process."""
    ends = [first + number * nodes // processes for number in range(processes + 1)]
    return [list(range(*block)) for block in pairwise(ends)]


def recorded(spec: Spec, config: Mapping[str, Any]) -> list[PlacedProcess]:
    """Return the placement that the resolved configuration of a job holds, with the interpreters of its spec.

    Older runs name neither roles nor the node of the first process.
    """
    if config["job"]["mode"] == "cluster":
        pythons = [slot.python for slot in _slots([*spec.ps_ip, *spec.worker_ips], "")]
    else:
        pythons = [spec.runs_on.python if spec.runs_on and spec.runs_on.python else sys.executable]
    return [
        PlacedProcess(rank=rank, python=python, **({"role": WORKER if rank else SERVER} | process))
        for rank, (process, python) in enumerate(zip(config["processes"], pythons, strict=True))
    ]
