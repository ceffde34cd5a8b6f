"""The `state` dicts and optimizer states that the user's functions keep for each node."""

import json
from collections.abc import Iterable
from typing import Any

import torch

from kuiper.boundary.codec.writing import stored_floats
from kuiper.boundary.state import decode, flatten, unflatten
from kuiper.record.checkpoint import TensorRows
from kuiper.record.state_store import LARGE_BYTES, Pieces, StateStore, Version, joined

ATTRIBUTES = "attributes"
"""The entry of a node's stored state that holds the result of `store`. Up to 0.8.0, it was a tuple."""


class NodeStates:
    """Nested dicts of tensors and numbers, by node.

    A state is stored as the bytes that `decode` reads. If it is large or on a GPU, its tensors stay tensors while they
    are in memory. Either way it shares no memory with the module, and a resumed run reads the same values.

    Args:
        store: by default, one that keeps everything in memory.
        key: of the user's function, for errors.
    """

    def __init__(self, store: StateStore | None = None, key: str = "") -> None:
        self._store, self._key = store or StateStore(), key
        self._versions: dict[int, Version] = {}
        self._bytes = 0

    @property
    def mean_bytes(self) -> int:
        """The mean size of the stored states."""
        return self._bytes // max(1, len(self._versions))

    def get(self, node: int, device: torch.device, in_place: bool = False) -> dict[str, Any]:
        """Return a copy of a node's state; {} if it has none. `in_place` may skip the copy, if a `move` will follow."""
        if (version := self._versions.get(node)) is None:
            return {}
        pieces: Any = version.pieces or [version.read()]
        if len(pieces) == 1:
            return dict(decode(pieces[0], device))
        tensors = map(torch.detach if in_place and self._store.edit(version) else torch.clone, pieces[1:])
        return dict(unflatten(json.loads(pieces[0][8:]), lambda *_: next(tensors), device))

    def put(self, node: int, state: dict[str, Any]) -> None:
        """Store a copy of a node's state.

        Raises:
            JobFailed: it holds a value that cannot be stored.
            RecordError: the disk is full.
        """
        self.move(node, dict(state))

    def move(self, node: int, state: dict[str, Any]) -> None:
        """Like `put`, but empty the dict. Tensors to which nothing else refers then need no copy."""
        outline, tensors = flatten(state, "", self._key)
        state.clear()
        text = json.dumps(outline, separators=(",", ":")).encode()
        pieces: Pieces = [bytearray(len(text).to_bytes(8, "little") + text), *tensors]
        is_small = sum(each.nbytes for each in tensors) < LARGE_BYTES and all(each.is_cpu for each in tensors)
        tensors.clear()
        self._write(node, [joined(pieces)] if is_small else pieces)

    def drop(self, name: str, device: torch.device) -> bool:
        """Remove an entry from the state of every node, and return True if any had it."""
        found = False
        for node in list(self._versions):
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

        return any(holds(self.get(node, torch.device("cpu")).get("state")) for node in self._versions)

    def kept_settings(self, with_floats: bool) -> list[str]:
        """Name the attributes of some node that may have been derived from a setting: new optimizers and floats."""
        for node in self._versions:
            if isinstance(stored := self.get(node, torch.device("cpu")).get(ATTRIBUTES), dict):
                floats = stored_floats(stored) if with_floats else []
                if found := ["optimizers"] * stored["may_hold_optimizer"] + floats:
                    return list(dict.fromkeys(found))
        return []

    @property
    def state(self) -> dict[str, Any]:
        """All states for a checkpoint. It is set to the `StoredTensor`s of one."""
        return {str(node): TensorRows(torch.uint8, (1, each.size), [each]) for node, each in self._versions.items()}

    @state.setter
    def state(self, stored: dict[str, Any]) -> None:
        for node, tensor in stored.items():
            self._discard(int(node))
            [self._versions[int(node)]] = tensor.add_to(self._store)
            self._bytes += tensor.row_bytes

    def lend(self, nodes: Iterable[int]) -> BorrowedStates:
        """Return a store with the states of some nodes, for another process."""
        return BorrowedStates({node: self._read(node) for node in nodes}, self._key)

    def take_back(self, written: dict[int, bytearray]) -> None:
        """Store what such a process has `written`."""
        for node, data in written.items():
            self._write(node, [data])

    def _read(self, node: int) -> bytearray:
        return self._versions[node].read() if node in self._versions else bytearray()

    def _discard(self, node: int) -> None:
        if version := self._versions.pop(node, None):
            self._bytes -= version.size
            self._store.discard(version)

    def _write(self, node: int, pieces: Pieces) -> None:
        self._discard(node)
        version = self._versions[node] = self._store.add(pieces)
        self._bytes += version.size


class BorrowedStates(NodeStates):
    """The states of a task's nodes in a worker of the pool. Reading that of any other node raises KeyError."""

    def __init__(self, lent: dict[int, bytearray], key: str) -> None:
        super().__init__(key=key)
        self._lent, self.written = lent, dict[int, bytearray]()

    def get(self, node: int, device: torch.device, in_place: bool = False) -> dict[str, Any]:
        return decode(data, device) if (data := self._read(node)) else {}

    def _read(self, node: int) -> bytearray:
        return self.written.get(node) or self._lent[node]

    def _write(self, node: int, pieces: Pieces) -> None:
        self.written[node] = joined(pieces)
