"""Formation of a torch.distributed process group: the store, the network interface and the backend.

A batch scheduler chooses hosts and GPUs after the job was composed, so the processes settle these among themselves.
"""

from __future__ import annotations

import fcntl
import ipaddress
import json
import logging
import os
import re
import socket
import struct
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist

log = logging.getLogger(__name__)
log.setLevel(logging.INFO)  # users look in the log for the backend

Processes = Sequence[Mapping[str, Any]]
"""The processes of a job by rank, each with `host` and `device`."""

_LOOPBACK = "127.0.0.1"
_INTERFACE = "GLOO_SOCKET_IFNAME"
_SIOCGIFADDR = 0x8915
"""Linux's request for the IPv4 address of an interface."""


def located(config: Mapping[str, Any], run_dir: Path) -> Processes:
    """Return the processes of a job. Under a batch scheduler, all get the address that rank 0 has published.

    The configuration names the login node then, and the other nodes are not known.
    """
    processes: Processes = config["processes"]
    if not config["job"].get("launcher"):
        return processes
    host = json.loads((run_dir / processes[0]["name"] / "endpoint.json").read_bytes())["host"]
    return [{**process, "host": host} for process in processes]


def open_store(processes: Processes, port: int | None) -> dist.TCPStore:
    """Connect to the store at a port of rank 0, or open that store if `port` is None. Also choose gloo's interface."""
    hosts = dict.fromkeys(process["host"] for process in processes)
    local = list(hosts) == ["localhost"]
    if _INTERFACE not in os.environ and (interface := _loopback_interface() if local else _interface_to(hosts)):
        os.environ[_INTERFACE] = interface
    host = _LOOPBACK if local else processes[0]["host"]
    if port is not None:
        return dist.TCPStore(host, port, is_master=False)
    both = not re.fullmatch(r"[\d.]+", host) and socket.has_dualstack_ipv6()
    listener = socket.create_server(
        (_LOOPBACK if local else "", 0), dualstack_ipv6=both, family=socket.AF_INET6 if both else socket.AF_INET
    )
    port = listener.getsockname()[1]
    return dist.TCPStore(host, port, is_master=True, wait_for_workers=False, master_listen_fd=listener.detach())


def agree_on_backend(store: dist.Store, rank: int, size: int, device: torch.device) -> str:
    """Return the same backend at every member of a group: "nccl" if each has a GPU to itself, else "gloo"."""
    has_gpu = device.type == "cuda"
    gpu = _identity(device) if has_gpu and dist.is_nccl_available() else ""
    store.set(f"kuiper/gpu/{rank}", gpu or "none")
    gpus = set(store.multi_get([f"kuiper/gpu/{member}" for member in range(size)])) - {b"none"}
    backend = "nccl" if len(gpus) == size else "gloo"
    log.info("process group of %d, backend %s", size, backend)
    if has_gpu and backend != "nccl":
        log.warning(
            "rows go through the CPU (gloo): NCCL needs a GPU for each process; "
            "name them in ps_ip and worker_ips, or set launcher.slurm.gpus"
        )
    return backend


def _identity(gpu: torch.device) -> str:
    """Return a text that is equal in two processes only if they share a card.

    MIG slices of one card have different UUIDs, but NCCL tells GPUs apart by host and PCI address, and refuses them.
    """
    card = torch.cuda.get_device_properties(gpu)  # older versions of torch lack the address, and the UUID too
    address = [getattr(card, f"pci_{part}_id", None) for part in ("domain", "bus", "device")]
    if None not in address or "MIG" in card.name:
        return str((socket.gethostname(), address))
    uuid = getattr(card, "uuid", None)
    return str(uuid or (socket.gethostname(), os.environ.get("CUDA_VISIBLE_DEVICES"), gpu.index))


def _loopback_interface() -> str:
    return next((name for _, name in socket.if_nameindex() if name.startswith("lo")), "")


def _interface_to(hosts: Iterable[str]) -> str:
    """Return the interface that leads to other hosts, if gloo would not find one; otherwise "".

    gloo listens on the address of this machine's name. Debian and Ubuntu map that name to 127.0.1.1.
    """
    with suppress(OSError):
        if not ipaddress.ip_address(socket.gethostbyname(socket.gethostname())).is_loopback:
            return ""
    for host in hosts if sys.platform == "linux" else ():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe, suppress(OSError):
            probe.connect((host, 1))  # looks up the route, and sends nothing
            own = ipaddress.ip_address(probe.getsockname()[0])
            for _, name in () if own.is_loopback else socket.if_nameindex():
                with suppress(OSError):  # it has no IPv4 address
                    if fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("40s", name.encode()))[20:24] == own.packed:
                        return name
    return ""
