"""A learner that splits a block of nodes over local processes: the same rows in less time.

The parent writes the thetas and nodes of a call into shared memory, and its chunks into one pipe, from which a
free process takes the next: slow chunks delay no other. Each row has its own index in one shared matrix, so the
result does not depend on the process that computed it. Sums over these rows are split by columns. Each process has a
socket to the parent; its end shows either side that the other is gone.
"""

from __future__ import annotations

import functools
import json
import os
import selectors
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from torch.nn import functional

from kuiper.aggregation.sums import partial_sum
from kuiper.data import Dataset
from kuiper.errors import JobFailed
from kuiper.learner.engines.training import Columns
from kuiper.learner.learner import Learner
from kuiper.learner.shared import Shared, next_offset
from kuiper.optim import Optimizer

_CHUNK = struct.Struct("<qq")  # first row, or column, and the one after the last
_DONE = struct.Struct("<q")  # rows that are computed, or columns that are summed; 0 announces an error as JSON
_HEADER = struct.Struct("<9d")  # see `PooledLearner._call_all`
_POOLED_SUM = 1 << 21  # values of rows from which on the pool computes a sum
_BLOCK_ROWS = 8  # rows of each process in a block at least: at its end, processes wait for the last one
_SHAPES = 8  # of calls that are remembered, so that the same memory is not mapped again and again
_GRADIENTS, _UPDATES, _SUM = 0, 1, 2
_SAMPLES = ("train_x", "train_y", "test_x", "test_y", "train_clients")  # the last one where there is one
_VALUES = ("classes", "tokens", "masked", "augment")


class _Call:
    """One call in shared memory: a header, nodes, losses, utilities, thetas.

    A sum has its weights in the memory of losses, and its result in that of thetas. The offsets of local training
    are behind its theta.
    """

    def __init__(self, memory: Shared, size: int, nodes: int, models: int) -> None:
        header = memory.tensor((_HEADER.size,), torch.uint8)
        self.header = header.numpy().data
        offset = next_offset(0, header)
        self.nodes = memory.tensor((nodes,), torch.int64, offset)
        offset = next_offset(offset, self.nodes)
        self.losses = memory.tensor((nodes,), torch.float64, offset)
        offset = next_offset(offset, self.losses)
        self.utilities = memory.tensor((nodes,), torch.float64, offset)
        offset = next_offset(offset, self.utilities)
        self.thetas = memory.tensor((models, size), torch.float32, offset)
        self.total = memory.tensor((size,), torch.float64, offset)


class PooledLearner(Learner):
    """A learner whose gradients and updates other processes compute; it evaluates by itself.

    Args:
        learner: of this process.
        optimizer: the one that the other processes build too; with any other, updates are computed here.
        memories: descriptors of the shared memory: samples, the call, and matrices of rows, of which those of
            the last two calls are often still in use when the next begins.
        chunk_pipe: writing end of the pipe of chunks.
        sockets: one per process.
    """

    _block_values = 1 << 26  # in shared memory, which stays; at the end of a block processes wait for the last one

    def __init__(
        self,
        learner: Learner,
        optimizer: Optimizer,
        memories: Sequence[int],
        chunk_pipe: int,
        sockets: Sequence[socket.socket],
    ) -> None:
        samples, calls, *self._slots = (Shared(memory) for memory in memories)
        needs_tokenizer = learner.batches.poisoning is not None and learner.data.encode is not None
        data, layout = _share(learner.data, samples, needs_tokenizer)
        learner.batches.data = data
        super().__init__(learner.model, data, learner.batches, learner.engine, learner.by_class)
        self._optimizer = optimizer
        self._chunk_pipe = chunk_pipe
        self._sockets = sockets
        self._count = len(sockets)
        self._call = functools.lru_cache(_SHAPES)(functools.partial(_Call, calls, self.size))
        self._selector = selectors.DefaultSelector()
        for number, one in enumerate(sockets):
            one.sendall(json.dumps(layout).encode() + b"\n")
            self._selector.register(one, selectors.EVENT_READ, number)

    @property
    def block_size(self) -> int:
        return max(super().block_size, _BLOCK_ROWS * self._count)

    def gradients(  # type: ignore[override]  # no `out`: the rows are in shared memory
        self, thetas: torch.Tensor, nodes: np.ndarray, batch: int
    ) -> tuple[torch.Tensor, np.ndarray]:
        rows, call = self._call_all(_GRADIENTS, thetas, nodes, batch)
        return rows, call.losses.numpy().copy()

    def updates(  # type: ignore[override]  # as `gradients`
        self,
        theta: torch.Tensor,
        nodes: np.ndarray,
        batch: int,
        local_steps: int,
        optimizer: Optimizer,
        lr_scale: float,
        *,
        mu: float = 0.0,
        offsets: torch.Tensor | None = None,
        utility: bool = False,
    ) -> tuple[torch.Tensor, Columns]:
        if optimizer != self._optimizer:
            return super().updates(
                theta, nodes, batch, local_steps, optimizer, lr_scale, mu=mu, offsets=offsets, utility=utility
            )
        models = theta
        if offsets is not None:
            models = torch.cat([theta[None], functional.pad(offsets, (0, self.size - offsets.shape[1]))])
        rows, call = self._call_all(_UPDATES, models, nodes, batch, local_steps, lr_scale, mu, utility)
        columns = {"loss": call.losses.numpy().copy(), "samples": self.samples(nodes)}
        return rows, columns | {"utility": call.utilities.numpy().copy()} if utility else columns

    def _call_all(
        self,
        kind: int,
        thetas: torch.Tensor,
        nodes: np.ndarray,
        batch: int,
        local_steps: int = 0,
        lr_scale: float = 0.0,
        mu: float = 0.0,
        utility: bool = False,
    ) -> tuple[torch.Tensor, _Call]:
        """Compute rows (k, d), and the columns in the memory of the call, until the next one.

        Args:
            thetas: (d,) or (m, d); of local training, the offsets (k, d) follow the one model.
        """
        free = [slot for slot, memory in enumerate(self._slots) if not memory.in_use]
        models = len(thetas) if thetas.dim() == 2 else 1
        call = self._call(len(nodes), models)
        rows = self._slots[free[0]].tensor((len(nodes), self.size))
        call.nodes.numpy()[:] = nodes
        call.thetas.copy_(thetas)
        parts = chunks(len(nodes), self._count)
        header = (kind, len(nodes), models, batch, local_steps, free[0], utility, lr_scale, mu)
        self._distribute(call, parts, *header)
        if len(free) == 1 or rows.device != thetas.device:
            rows = rows.to(thetas.device, copy=True)
        return rows, call

    def weighted_sum(self, rows: torch.Tensor, weights: np.ndarray, total: torch.Tensor | None = None) -> torch.Tensor:
        slots = [slot for slot, memory in enumerate(self._slots) if memory.holds(rows)]
        if not slots or rows.numel() < _POOLED_SUM:
            return super().weighted_sum(rows, weights, total)
        call = self._call(len(rows), 1)
        call.losses.numpy()[:] = weights
        width = -(-self.size // self._count)
        parts = ((start, min(start + width, self.size)) for start in range(0, self.size, width))
        self._distribute(call, parts, _SUM, len(rows), 1, 0, 0, slots[0], False, 0.0, 0.0)
        return call.total.clone() if total is None else total.add_(call.total)

    def _distribute(self, call: _Call, parts: Iterable[tuple[int, int]], *header: float) -> None:
        """Give a call to the processes in parts, and wait for all of them."""
        parts = list(parts)
        _HEADER.pack_into(call.header, 0, *header)
        os.write(self._chunk_pipe, b"".join(_CHUNK.pack(*part) for part in parts))
        missing = sum(end - start for start, end in parts)
        while missing:
            for key, _ in self._selector.select():
                missing -= self._count_done(key.data + 1, self._sockets[key.data])

    def _count_done(self, number: int, one: socket.socket) -> int:
        """Read a message: the rows or columns that are done.

        Raises:
            JobFailed: the process failed or died.
        """
        message = _receive(one)
        if len(message) == _DONE.size:
            if done := _DONE.unpack(message)[0]:
                return done
            said = _receive_json(one)
            raise JobFailed(f"pool process {number}: {said['message']}", said["remedy"])
        raise JobFailed(
            f"pool process {number} of {self._count} has died",
            "see the log; when the machine is short of memory, use a smaller `pool`",
        )


def _receive(one: socket.socket) -> bytes:
    """Return the next message; b'' when the other end is gone, even if it was killed with unread data."""
    try:
        return one.recv(_DONE.size, socket.MSG_WAITALL)
    except ConnectionResetError:
        return b""


def _receive_json(one: socket.socket) -> Any:
    """Read a line of JSON, which is the last thing that the other end sends."""
    with one.makefile("rb") as stream:
        return json.loads(stream.readline())


def chunks(nodes: int, processes: int) -> Iterator[tuple[int, int]]:
    """Iterate over chunks (first row, the one after the last) that shrink: large at first, small at the end.

    There are as many of each size as processes, and together they hold two thirds of the remaining rows: equally
    fast processes finish together after few chunks, each of which costs .1 ms. None is smaller than a
    thirty-second of a process's share, except at the end.
    """
    start, smallest = 0, max(1, nodes // (32 * processes))
    while start < nodes:
        left = nodes - start
        size = min(max(smallest, 2 * left // (3 * processes)), -(-left // processes))
        end = min(start + size * processes, nodes)
        for first in range(start, end, size):
            yield first, min(first + size, end)
        start = end


def samples(parent: socket.socket, memories: Sequence[int], load: Callable[[], Dataset]) -> Dataset:
    """Map the parent's samples, in a process of its pool; those on disk are opened again with `load`.

    Raises:
        JobFailed: `load` gives other samples than it gave the parent.
    """
    said = _receive_json(parent)
    if "digest" in said:
        data = load()
        if data.train.digest() != said["digest"]:
            raise JobFailed(
                "the dataset function gives different training samples in each process",
                "split and shuffle inside that function, with torch, numpy.random, random or a seeded generator",
            )
        return data
    memory = Shared(memories[0])
    tensors: dict[str, Any] = {
        name: memory.tensor(shape, getattr(torch, dtype), offset)
        for name, (offset, shape, dtype) in said["tensors"].items()
    }
    return Dataset(**tensors, **said["values"] | {"augment": tuple(said["values"]["augment"])})


def serve(
    learner: Learner, optimizer: Optimizer, memories: Sequence[int], chunk_pipe: int, parent: socket.socket
) -> None:
    """Compute chunks until the parent ends."""
    calls, slots = Shared(memories[1]), [Shared(memory) for memory in memories[2:]]
    device = learner.model.theta.device

    @functools.lru_cache(_SHAPES)
    def shared(count: int, models: int, slot: int) -> tuple[_Call, torch.Tensor]:
        call = _Call(calls, learner.size, count, models)
        return call, slots[slot].tensor((count, learner.size))

    header = calls.tensor((_HEADER.size,), torch.uint8).numpy().data
    while chunk := os.read(chunk_pipe, _CHUNK.size):
        part = slice(*_CHUNK.unpack(chunk))
        *integers, lr_scale, mu = _HEADER.unpack(header)
        kind, count, models, batch, local_steps, slot, utility = map(int, integers)
        call, matrix = shared(count, models, slot)
        if kind == _SUM:
            call.total[part] = partial_sum(matrix[:, part], call.losses.tolist())
            _report(parent, part)
            continue
        nodes, rows = call.nodes.numpy()[part], matrix[part]
        out = rows if device == rows.device else None
        if kind == _GRADIENTS:
            thetas = (call.thetas[0] if models == 1 else call.thetas[part]).to(device)
            computed, losses = learner.gradients(thetas, nodes, batch, out)
            call.losses.numpy()[part] = losses
        else:
            offsets = call.thetas[1:][part, : learner.parameters].to(device) if models > 1 else None
            computed, columns = learner.updates(
                call.thetas[0].to(device),
                nodes,
                batch,
                local_steps,
                optimizer,
                lr_scale,
                out,
                mu=mu,
                offsets=offsets,
                utility=bool(utility),
            )
            call.losses.numpy()[part] = columns["loss"]
            if utility:
                call.utilities.numpy()[part] = columns["utility"]
        if out is None:
            rows.copy_(computed)
        _report(parent, part)


def _report(parent: socket.socket, done: slice) -> None:
    with suppress(BrokenPipeError):  # the parent is gone: then the pipe of chunks ends too
        parent.send(_DONE.pack(done.stop - done.start))


def _share(data: Dataset, memory: Shared, reloaded: bool = False) -> tuple[Dataset, dict[str, object]]:
    """Copy a dataset into shared memory; return it and the layout of its tensors there.

    Each process loads the dataset again if it is on disk, or with `reloaded`.
    """
    if reloaded or not data.in_memory:
        return data, {"digest": data.train.digest()}
    tensors: dict[str, Any] = {}
    layout: dict[str, tuple[int, list[int], str]] = {}
    offset = 0
    for name in _SAMPLES:
        tensor = getattr(data, name)
        if tensor is None:
            continue
        layout[name] = (offset, list(tensor.shape), str(tensor.dtype).removeprefix("torch."))
        offset = next_offset(offset, tensor)
    memory.tensor((offset,), torch.uint8)
    for name, (offset, shape, _) in layout.items():
        tensors[name] = memory.tensor(shape, getattr(data, name).dtype, offset).copy_(getattr(data, name))
    message: dict[str, object] = {"tensors": layout, "values": {name: getattr(data, name) for name in _VALUES}}
    on_cpu = data.train_x.is_cpu
    return (replace(data, **tensors) if on_cpu else data), message
