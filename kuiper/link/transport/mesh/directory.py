"""The directory that rank 0 sends to all: fixed-size entries of rank, port, IP version, address."""

import ipaddress
import struct

from kuiper.errors import ProtocolError

ENTRY = struct.Struct("<IHH16s")


def write(endpoints: dict[int, tuple[str, int]]) -> bytes:
    """Encode address and port by rank; a process that does not listen has port 0."""
    data = b""
    for rank, (host, port) in endpoints.items():
        address = ipaddress.ip_address(host)
        data += ENTRY.pack(rank, port, address.version, address.packed.ljust(16, b"\0"))
    return data


def read(data: bytes, processes: int, first_host: str) -> dict[int, tuple[str, int]]:
    """Decode host and port by rank.

    Rank 0 lists the addresses from which the processes connected to it, so a loopback address stands for its own
    host. It is replaced by `first_host`, the name or address at which the reader has reached rank 0.

    Raises:
        ProtocolError: the bytes are not a directory of ranks 1..processes-1.
    """
    if len(data) % ENTRY.size:
        raise ProtocolError(f"a directory of {len(data)} bytes, not a multiple of {ENTRY.size}")
    endpoints = {}
    for rank, port, version, packed in ENTRY.iter_unpack(data):
        if not 0 < rank < processes or version not in (4, 6):
            raise ProtocolError(f"a directory names rank {rank} of {processes}, IP version {version}")
        address = ipaddress.ip_address(packed[:4] if version == 4 else packed)
        endpoints[rank] = (first_host if address.is_loopback else str(address), port)
    return endpoints
