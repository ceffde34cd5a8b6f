"""A side connection between rank 0 and another process, for messages that no channel can declare in advance.

It has the TLS handshake of the mesh. A message is JSON and an optional float32 vector; nothing is unpickled.
"""

import json
import socket
import struct
from typing import Any

import torch

from kuiper.link.transport.wire import byte_view

_HEADER = struct.Struct("<QQ")  # bytes of JSON, values of the vector
_LONGEST_JSON = 1 << 28


def send(connection: socket.socket, message: Any, vector: torch.Tensor | None = None) -> None:
    """Send a message, in which arrays become lists."""
    text = json.dumps(message, default=lambda array: array.tolist()).encode()
    connection.sendall(_HEADER.pack(len(text), 0 if vector is None else len(vector)) + text)
    if vector is not None:
        connection.sendall(byte_view(vector.to("cpu", torch.float32).contiguous()))


def receive(connection: socket.socket, most_values: int = 0) -> tuple[Any, torch.Tensor]:
    """Wait for a message and its vector, which may be empty.

    Raises:
        OSError: the connection has ended.
        ValueError: the message is malformed or too long.
    """
    length, values = _HEADER.unpack(_read(connection, _HEADER.size))
    if length > _LONGEST_JSON or values > most_values:
        raise ValueError(f"a message of {length} bytes and {values} values is too long")
    message = json.loads(_read(connection, length))
    return message, torch.frombuffer(_read(connection, 4 * values), dtype=torch.float32) if values else torch.empty(0)


def _read(connection: socket.socket, size: int) -> bytearray:
    data = bytearray(size)
    rest = memoryview(data)
    while len(rest):
        if not (count := connection.recv_into(rest)):
            raise ConnectionResetError("the other process has closed the connection")
        rest = rest[count:]
    return data
