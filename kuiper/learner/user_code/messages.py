"""The dicts of tensors that the user's functions send: their format on the wire, and their delivery to nodes."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from kuiper.errors import JobFailed

Tensors = dict[str, Tensor]
_PAD = "send the same shape and dtype every time: pad with zeros, and send a mask or counts beside it"


class MessageFormat:
    """The names, shapes and dtypes of one kind of message, and its encoding as a fixed number of bytes.

    The bytes hold the tensors, widest dtype first, and then one flag per name that tells if the message has it.

    Args:
        source: names the message in errors.

    Attributes:
        tensors: the shape and dtype of each name.
        size: bytes of a message, a multiple of 8; 0 without names.
    """

    def __init__(self, source: str) -> None:
        self._source = source
        self.tensors: dict[str, tuple[torch.Size, torch.dtype]] = {}
        self.size = self._flags = 0
        self._spans: dict[str, slice] = {}

    def learn(self, message: Any) -> None:
        """Add the new names of a message from a trial round."""
        for name, tensor in self._checked(message, may_add=True).items():
            self.tensors.setdefault(name, (tensor.shape, tensor.dtype))
        self._flags = 0
        for name, (shape, dtype) in sorted(self.tensors.items(), key=lambda item: (-item[1][1].itemsize, item[0])):
            self._spans[name] = slice(self._flags, self._flags + shape.numel() * dtype.itemsize)
            self._flags = self._spans[name].stop
        self.size = -(-(self._flags + len(self.tensors)) // 8) * 8

    def pack(self, message: Any, out: np.ndarray | None = None) -> np.ndarray:
        """Return a message as bytes (size,), in `out` if that is given.

        Raises:
            JobFailed: the message does not have this format.
        """
        message, out = self._checked(message), np.empty(self.size, np.uint8) if out is None else out
        out[self._flags :] = 0
        for index, name in enumerate(self.tensors):
            out[self._flags + index] = name in message
            if name in message:
                self._view(name, out).copy_(message[name].detach())
            else:
                out[self._spans[name]] = 0
        return out

    def unpack(self, packed: np.ndarray, device: torch.device, copy: bool = True) -> Tensors:
        """Return the message in some bytes (size,). Without `copy`, tensors on the CPU are views of them."""
        present = (name for index, name in enumerate(self.tensors) if packed[self._flags + index])
        return {name: self._view(name, packed).to(device, copy=copy) for name in present}

    def _view(self, name: str, packed: np.ndarray) -> Tensor:
        shape, dtype = self.tensors[name]
        if not shape.numel():
            return torch.empty(shape, dtype=dtype)
        return torch.from_numpy(packed[self._spans[name]]).view(dtype).view(shape)

    def _checked(self, message: Any, may_add: bool = False) -> Mapping[str, Tensor]:
        if not isinstance(message, Mapping):
            raise JobFailed(
                f"{self._source} is a {type(message).__name__}", "return a dict of tensors, which may be {}"
            )
        for name, tensor in message.items():
            where = f"{self._source}[{name!r}]"
            if not (isinstance(name, str) and isinstance(tensor, Tensor) and tensor.layout is torch.strided):
                raise JobFailed(
                    f"{where} is a {type(tensor).__name__}, and a message is a dict of dense tensors with str keys",
                    "convert numbers with torch.tensor, and give each tensor of a nested dict a name of its own",
                )
            if name not in self.tensors and not may_add:
                remedy = "send it from the first round on, with zeros until it has a value"
                raise JobFailed(f"{where} was not sent in the two trial rounds, which fix the names", remedy)
            if (found := (tensor.shape, tensor.dtype)) != self.tensors.get(name, found):
                raise JobFailed(f"{where} is {described(*found)}, and was {described(*self.tensors[name])}", _PAD)
        return message


def described(shape: torch.Size, dtype: torch.dtype) -> str:
    """Return a text such as `float32[10, 500]`."""
    return f"{str(dtype).removeprefix('torch.')}{list(shape)}"


class NodeMessages:
    """Gives the user's functions at a node their `received`, and collects their `upload`.

    Args:
        has_server_code: True if the job has a `server_update` or a `server_message`.
        first: returns the first round's message for the initial module. Trial calls receive it.

    Attributes:
        from_server: returns a node's message in this process, as bytes, if none has arrived for it.
        per_client: True if each client gets a message of its own.
        read_in_scoring: True if the score of a node depends on its id, its state or its message.
        scored: the node whose score is being computed; None for the server's model.
    """

    def __init__(self, has_server_code: bool = False, first: Callable[[nn.Module], Any] | None = None) -> None:
        self._has_server_code, self._first = has_server_code, first
        self.message_format = MessageFormat("server_message: its result")
        self.upload_format = MessageFormat("local_update: upload")
        self.from_server: Callable[[int], np.ndarray] | None = None
        self.per_client = self.read_in_scoring = False
        self.scored: int | None = None
        self.device = torch.device("cpu")
        self._arrived: Mapping[int, np.ndarray] = {}
        self._uploads: dict[int, np.ndarray] = {}

    def taken_by(self, function: partial[Any], names: Iterable[str]) -> set[str]:
        """Return those of the names that a function gets. Without server code, a parameter keeps its own default."""
        parameters = inspect.signature(function).parameters
        named = {name for name in names if name in parameters and name not in function.keywords}
        return {name for name in named if self._has_server_code or parameters[name].default is inspect.Parameter.empty}

    def start(self, module: nn.Module) -> None:
        """Compute the message for trial calls from the untrained module, unless that is done."""
        self.device = next(module.parameters()).device
        if self._first is not None and self.from_server is None:
            format_ = self.message_format
            format_.learn(message := self._first(module))
            packed = format_.pack(message)
            self.from_server = lambda node: packed

    def received(self, node: int) -> Tensors:
        """Return a copy of a node's message."""
        if node in self._arrived:
            return self.message_format.unpack(self._arrived[node], self.device)
        return {} if self.from_server is None else self.message_format.unpack(self.from_server(node), self.device)

    def keep(self, arrived: Mapping[int, np.ndarray]) -> None:
        """Take the messages with which nodes are scored."""
        self._arrived = arrived

    def send(self, node: int, upload: Tensors) -> None:
        """Take a node's upload. It is dropped outside `training`, for example when the node fine-tunes."""
        if node in self._uploads:
            self.upload_format.pack(upload, self._uploads[node])

    @contextmanager
    def training(self, nodes: np.ndarray, arrived: Mapping[int, np.ndarray] | None) -> Iterator[np.ndarray]:
        """Let nodes (k,) train on their messages in a `with` block. Yield the bytes (k, size) of their uploads."""
        uploads = np.zeros((len(nodes), self.upload_format.size), np.uint8)
        self._arrived, self._uploads = arrived or {}, dict(zip(nodes.tolist(), uploads, strict=True))
        try:
            yield uploads
        finally:
            self._arrived, self._uploads = {}, {}

    @contextmanager
    def scoring(self, node: int) -> Iterator[None]:
        """Make the evaluations in a `with` block those of one node."""
        before, self.scored = self.scored, node
        try:
            yield
        finally:
            self.scored = before
