"""The `state` dicts and optimizer states that the user's functions keep for each node."""

from __future__ import annotations

import math
import tempfile
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import IO, Any, cast

import torch

from kuiper.boundary.state import copied, decode, encode, flatten
from kuiper.errors import RecordError
from kuiper.record.atomic import REMEDY
from kuiper.record.checkpoint import TensorRows, byte_view


class NodeStates:
    """Nested dicts of tensors and numbers, by node.

    They are stored serialized, or as an equivalent copy if they have tensors on a GPU. A stored state therefore shares
    no memory with the module, and a resumed run reads exactly what an uninterrupted one does.

    Args:
        limit: bytes that are kept in the memory of the host and the GPU. Further states go to a temporary file.
        folder: of that file; None for the system's temporary folder.
        key: of the user's function, for errors.
    """

    def __init__(self, limit: float = math.inf, folder: Path | None = None, key: str = "") -> None:
        self._free, self._folder, self._key = limit, folder, key
        self._in_memory: dict[int, bytearray] = {}
        self._on_device: dict[int, tuple[dict[str, Any], int]] = {}  # copy and bytes
        self._on_disk: dict[int, tuple[int, int]] = {}  # offset and length
        self._file: IO[bytes] | None = None

    def get(self, node: int, device: torch.device) -> dict[str, Any]:
        """Return a copy of a node's state; {} if it has none."""
        if node in self._on_device:
            return cast(dict[str, Any], copied(self._on_device[node][0], device))
        return decode(data, device) if (data := self._read(node)) else {}

    def put(self, node: int, state: dict[str, Any], device: torch.device | None = None) -> None:
        """Store a copy of a node's state. Its tensors stay on `device` if that is a GPU, and the limit allows it.

        Raises:
            JobFailed: it holds a value that cannot be stored.
            RecordError: the disk is full.
        """
        if device is not None and device.type != "cpu" and node not in self._on_disk:
            size = sum(each.nbytes for each in flatten(state, "", self._key)[1])
            self._release(node)
            if size <= self._free:
                self._on_device[node], self._free = (copied(state, device), size), self._free - size
                return
        self._write(node, encode(state, "", self._key))

    def drop(self, name: str, device: torch.device) -> bool:
        """Remove an entry from the state of every node, and return True if any had it."""
        found = False
        for node in self._nodes:
            if name in (state := self.get(node, device)):
                del state[name]
                self.put(node, state)
                found = True
        return found

    def hold_optimizer(self) -> bool:
        """Return True if the `state` of some node contains the state dict of an optimizer."""

        def holds(tree: Any) -> bool:
            if isinstance(tree, dict):
                return "param_groups" in tree or any(map(holds, tree.values()))
            return isinstance(tree, list | tuple) and any(map(holds, tree))

        return any(holds(self.get(node, torch.device("cpu")).get("state")) for node in self._nodes)

    @property
    def state(self) -> dict[str, Any]:
        """All states for a checkpoint, which reads one node at a time."""

        def rows(node: int) -> Iterator[torch.Tensor]:
            yield torch.frombuffer(self._read(node), dtype=torch.uint8)

        sizes = {node: len(data) for node, data in self._in_memory.items()}
        sizes |= {node: len(self._read(node)) for node in self._on_device}
        sizes |= {node: size for node, (_, size) in self._on_disk.items()}
        return {str(node): TensorRows(torch.uint8, (1, size), partial(rows, node)) for node, size in sizes.items()}

    @state.setter
    def state(self, stored: dict[str, Any]) -> None:
        for node, data in stored.items():
            self._write(int(node), bytearray(byte_view(data)))

    def lend(self, nodes: Iterable[int]) -> BorrowedStates:
        """Return a store with the states of some nodes, for another process."""
        return BorrowedStates({node: self._read(node) for node in nodes}, self._key)

    def take_back(self, written: dict[int, bytearray]) -> None:
        """Store what such a process has `written`."""
        for node, data in written.items():
            self._write(node, data)

    @property
    def _nodes(self) -> list[int]:
        return [*self._in_memory, *self._on_device, *self._on_disk]

    def _release(self, node: int) -> None:
        self._free += len(self._in_memory.pop(node, b"")) + self._on_device.pop(node, ({}, 0))[1]

    def _read(self, node: int) -> bytearray:
        if node in self._on_device:
            return encode(self._on_device[node][0])
        if self._file is None or node not in self._on_disk:
            return self._in_memory.get(node) or bytearray()
        offset, size = self._on_disk[node]
        self._file.seek(offset)
        return bytearray(self._file.read(size))

    def _write(self, node: int, data: bytearray) -> None:
        self._release(node)
        offset, size = self._on_disk.pop(node, (0, 0))
        if len(data) <= self._free:
            self._in_memory[node], self._free = data, self._free - len(data)
            return
        room = 1 << (len(data) - 1).bit_length()  # A state that grows a little keeps its place. The gaps are sparse.
        try:
            self._file = self._file or tempfile.TemporaryFile(dir=self._folder)  # noqa: SIM115
            if not size or room > 1 << (size - 1).bit_length():
                offset = self._file.seek(0, 2)
                self._file.truncate(offset + room)
            self._file.seek(offset)
            self._file.write(data)
            self._file.flush()
        except OSError as error:
            message = f"cannot write the state of nodes to {self._folder}: {error.strerror or error}"
            raise RecordError(message, f"{REMEDY}; or raise client_state_memory") from error
        self._on_disk[node] = (offset, len(data))


class BorrowedStates(NodeStates):
    """The states of a task's nodes in a worker of the pool. Reading that of any other node raises KeyError."""

    def __init__(self, lent: dict[int, bytearray], key: str) -> None:
        super().__init__(key=key)
        self._lent, self.written = lent, dict[int, bytearray]()

    def _read(self, node: int) -> bytearray:
        return self.written.get(node) or self._lent[node]

    def _write(self, node: int, data: bytearray) -> None:
        self.written[node] = data
