"""Formation of a torch.distributed process group: the store, the network interface and the backend.

A batch scheduler chooses hosts and GPUs after the job was composed, so the processes settle these among themselves.
"""

import fcntl
import ipaddress
import logging
import os
import socket
import struct
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import torch
import torch.distributed as dist

log = logging.getLogger(__name__)
log.setLevel(logging.INFO)  # users look in the log for the backend

_LOOPBACK = "127.0.0.1"
_REMOTE_HOST = "kuiper/remote_host"
"""Key of an address that is not loopback, from which a process has joined rank 0; `_LOOPBACK` if there is none.

Processes on the host of rank 0 need it to find the interface that leads to the other hosts.
"""
_INTERFACE = "GLOO_SOCKET_IFNAME"
_SIOCGIFADDR = 0x8915
"""Linux's request for the IPv4 address of an interface."""


def open_store(hosts: Mapping[int, str], port: int | None) -> dist.TCPStore:
    """Connect to the store at a port of rank 0, or open that store if `port` is None. Also choose gloo's interface.

    Args:
        hosts: `Mesh.hosts`. The store listens on the same address as the mesh of rank 0.
    """
    if port is None:
        both = ":" in hosts[0]
        family = socket.AF_INET6 if both else socket.AF_INET
        listener = socket.create_server((hosts[0], 0), family=family, dualstack_ipv6=both)
        port = listener.getsockname()[1]
        store = dist.TCPStore(
            _LOOPBACK, port, is_master=True, wait_for_workers=False, master_listen_fd=listener.detach()
        )
        remote = (host for rank, host in sorted(hosts.items()) if rank and not ipaddress.ip_address(host).is_loopback)
        store.set(_REMOTE_HOST, next(remote, _LOOPBACK))
        targets = []
    else:
        store, targets = dist.TCPStore(hosts[0], port, is_master=False), [hosts[0]]
    targets.append(store.get(_REMOTE_HOST).decode())
    interface = _loopback_interface() if targets[-1] == _LOOPBACK else _interface_to(targets)
    if interface:
        os.environ.setdefault(_INTERFACE, interface)
    return store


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
        with suppress(OSError):
            family, kind, _, _, target = socket.getaddrinfo(host, 1, type=socket.SOCK_DGRAM)[0]
            with socket.socket(family, kind) as probe:
                probe.connect(target)  # looks up the route, and sends nothing
                own = ipaddress.ip_address(probe.getsockname()[0])
            if not own.is_loopback and (name := _interface_with(own.packed)):
                return name
    return ""


def _interface_with(address: bytes) -> str:
    """Return the interface that has a packed IPv4 or IPv6 address, or ""."""
    if len(address) == 16:
        lines = Path("/proc/net/if_inet6").read_text().splitlines()
        return next((line.split()[-1] for line in lines if line.startswith(address.hex())), "")
    for _, name in socket.if_nameindex():
        with socket.socket() as probe, suppress(OSError):  # it has no IPv4 address
            if fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("40s", name.encode()))[20:24] == address:
                return name
    return ""
