"""The `state` dicts and optimizer states that the user's functions keep for each node."""

from __future__ import annotations

import json
import math
import tempfile
from collections.abc import Collection, Iterator
from functools import partial
from pathlib import Path
from typing import IO, Any

import numpy as np
import torch
from safetensors.torch import load, save

from kuiper.errors import JobFailed, RecordError
from kuiper.record.atomic import REMEDY
from kuiper.record.checkpoint import TensorRows, byte_view

_STRUCTURE = "structure"
_CONTAINERS: dict[str, Any] = {"list": list, "tuple": tuple, "dict": dict}


class NodeStates:
    """Nested dicts of tensors and numbers, by node.

    They are stored serialized. A stored state therefore shares no memory with the module, and a resumed run reads
    exactly what an uninterrupted one does.

    Args:
        limit: bytes that are kept in memory. Further states go to a temporary file.
        folder: of that file; None for the system's temporary folder.
    """

    def __init__(self, limit: float = math.inf, folder: Path | None = None) -> None:
        self._free, self._folder = limit, folder
        self._in_memory: dict[int, bytes] = {}
        self._on_disk: dict[int, tuple[int, int]] = {}  # offset and length
        self._file: IO[bytes] | None = None

    def get(self, node: int, device: torch.device) -> dict[str, Any]:
        """Return a copy of a node's state; {} if it has none."""
        return deserialized(data, device) if (data := self._read(node)) else {}

    def put(self, node: int, state: dict[str, Any]) -> None:
        """Store a copy of a node's state.

        Raises:
            JobFailed: it holds a value that cannot be stored.
            RecordError: the disk is full.
        """
        self._write(node, serialized(state))

    @property
    def state(self) -> dict[str, Any]:
        """All states for a checkpoint, which reads one node at a time."""

        def rows(node: int) -> Iterator[torch.Tensor]:
            yield _as_tensor(self._read(node))

        sizes = {node: len(data) for node, data in self._in_memory.items()}
        sizes |= {node: size for node, (_, size) in self._on_disk.items()}
        return {str(node): TensorRows(torch.uint8, (1, size), partial(rows, node)) for node, size in sizes.items()}

    @state.setter
    def state(self, stored: dict[str, Any]) -> None:
        for node, data in stored.items():
            self._write(int(node), bytes(byte_view(data)))

    def _read(self, node: int) -> bytes:
        if self._file is None or node not in self._on_disk:
            return self._in_memory.get(node, b"")
        offset, size = self._on_disk[node]
        self._file.seek(offset)
        return self._file.read(size)

    def _write(self, node: int, data: bytes) -> None:
        self._free += len(self._in_memory.pop(node, b""))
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


def serialized(state: dict[str, Any]) -> bytes:
    """Return a nested state in the safetensors format."""
    tensors: dict[str, torch.Tensor] = {}
    structure = json.dumps(_encoded(state, tensors, "")).encode()
    return save(tensors | {_STRUCTURE: _as_tensor(structure)})


def deserialized(data: bytes, device: torch.device) -> dict[str, Any]:
    """Return the state that `serialized` has stored."""
    tensors = load(data)
    state: dict[str, Any] = _decoded(json.loads(bytes(byte_view(tensors[_STRUCTURE]))), tensors, device)
    return state


def as_restored(state: dict[str, Any], device: torch.device) -> dict[str, Any]:
    """Return a copy of a nested state that equals the one which a checkpoint would give back."""
    tensors: dict[str, torch.Tensor] = {}
    copied: dict[str, Any] = _decoded(_encoded(state, tensors, ""), tensors, device)
    return copied


def unshare(state: Any, storages: Collection[int]) -> Any:
    """Replace the tensors of a nested state that live in these storages, or are part of a graph, by copies."""
    if isinstance(state, torch.Tensor):
        shared = state.grad_fn is not None or state.untyped_storage().data_ptr() in storages
        return state.detach().clone() if shared else state
    if isinstance(state, dict | list):
        for key, value in state.items() if isinstance(state, dict) else enumerate(state):
            state[key] = unshare(value, storages)
    return tuple(unshare(each, storages) for each in state) if isinstance(state, tuple) else state


def _encoded(value: Any, tensors: dict[str, torch.Tensor], path: str) -> Any:
    """Return the structure of a value as JSON data, and add its tensors to a dict."""
    if isinstance(value, np.generic):
        value = value.item()
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if isinstance(value, np.ndarray) and value.dtype.kind in "biuf":
        return ["array", _encoded(torch.from_numpy(value.copy()), tensors, path)]
    if isinstance(value, torch.Tensor) and value.layout is torch.strided:
        name = str(len(tensors))
        tensors[name] = value.detach().to("cpu", memory_format=torch.contiguous_format, copy=True)
        return ["tensor", [name, value.is_cpu, value.requires_grad and value.is_leaf]]
    if isinstance(value, dict):
        pairs = [[_encoded(one, tensors, f"{path}[{item[0]!r}]") for one in item] for item in value.items()]
        return ["dict", [["list", pair] for pair in pairs]]
    if isinstance(value, list | tuple):
        items = [_encoded(each, tensors, f"{path}[{index}]") for index, each in enumerate(value)]
        return ["list" if isinstance(value, list) else "tuple", items]
    name, _, rest = path[2:].partition("']")
    raise JobFailed(
        f"{name}{rest} is a {type(value).__name__}, which cannot be stored",
        "keep dense tensors, numbers and nested dicts or lists; of a module or an optimizer, keep its state_dict()",
    )


def _decoded(value: Any, tensors: dict[str, torch.Tensor], device: torch.device) -> Any:
    if not isinstance(value, list):
        return value
    kind, content = value
    if kind == "array":
        return _decoded(content, tensors, device).numpy()
    if kind == "tensor":
        name, on_cpu, requires_grad = content
        return tensors[name].to("cpu" if on_cpu else device).requires_grad_(requires_grad)
    return _CONTAINERS[kind](_decoded(each, tensors, device) for each in content)


def _as_tensor(data: bytes) -> torch.Tensor:
    return torch.frombuffer(bytearray(data), dtype=torch.uint8)
