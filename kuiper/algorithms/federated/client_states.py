"""State of clients between their rounds, at the process that trains them."""

from __future__ import annotations

import math
import tempfile
from collections.abc import Collection, Iterator
from functools import partial
from pathlib import Path
from typing import IO

import numpy as np
import torch

from kuiper._base.memory.buffers import empty
from kuiper.errors import RecordError
from kuiper.optim import State
from kuiper.record.atomic import REMEDY
from kuiper.record.checkpoint import TensorRows, byte_view


class ClientStates:
    """Named tensors of each client, stored only once the client has trained.

    The first clients stay in memory. Those beyond the limit go to a file without a name, which disappears with the
    process. Nothing moves between the two: selection is mostly random, so recent use says little about the next.

    Args:
        fresh: the state (1, ...) of a client that has not trained. A client that is taken over from a lost process
            begins with it too.
        limit: bytes that are kept in memory.
        folder: of the file; None for the system's temporary folder.
    """

    def __init__(self, fresh: State, limit: float = math.inf, folder: Path | None = None) -> None:
        self.fresh = {name: each[0] for name, each in fresh.items()}
        self._free, self._folder = limit, folder
        self._places: dict[str, dict[int, torch.Tensor | int]] = {name: {} for name in fresh}
        """By name and client: the tensor, or its offset in the file."""
        self._file: IO[bytes] | None = None

    def of(self, nodes: np.ndarray, names: Collection[str] | None = None) -> State:
        """Return a copy of the state (m, ...) of some clients (m,): all of it, or the named tensors."""
        state = {}
        for name in self.fresh if names is None else names:
            state[name] = empty((len(nodes), *self.fresh[name].shape), self.fresh[name])
            for node, row in zip(nodes.tolist(), state[name], strict=True):
                row.copy_(self._read(name, node))
        return state

    def keep(self, nodes: np.ndarray, state: State) -> None:
        """Store tensors (m, ...) of some clients (m,).

        Raises:
            RecordError: the disk is full.
        """
        for name, rows in state.items():
            places = self._places[name]
            for node, row in zip(nodes.tolist(), rows, strict=True):
                place = places.get(node)
                if isinstance(place, torch.Tensor):
                    place.copy_(row)
                elif place is None and row.nbytes <= self._free:
                    places[node], self._free = row.clone(), self._free - row.nbytes
                else:
                    places[node] = self._write(row, place)

    def trained(self, nodes: np.ndarray) -> np.ndarray:
        """Return those of some clients that have stored state."""
        return nodes[np.isin(nodes, [node for places in self._places.values() for node in places])]

    def rows(self, nodes: np.ndarray) -> dict[str, TensorRows]:
        """Return the state (m, ...) of some clients (m,) for a checkpoint, which reads one client at a time."""

        def read(name: str) -> Iterator[torch.Tensor]:
            return (self._read(name, node) for node in nodes.tolist())

        return {
            name: TensorRows(each.dtype, (len(nodes), *each.shape), partial(read, name))
            for name, each in self.fresh.items()
        }

    def close(self) -> None:
        """Release the file."""
        if self._file is not None:
            self._file.close()

    def _read(self, name: str, node: int) -> torch.Tensor:
        place = self._places[name].get(node, self.fresh[name])
        if isinstance(place, torch.Tensor):
            return place
        assert self._file is not None
        row = torch.empty(self.fresh[name].shape, dtype=self.fresh[name].dtype)
        self._file.seek(place)
        self._file.readinto(byte_view(row))  # type: ignore[attr-defined]
        return row

    def _write(self, row: torch.Tensor, offset: int | None) -> int:
        """Write a tensor at an offset of the file, or at its end, and return the offset."""
        try:
            self._file = self._file or tempfile.TemporaryFile(dir=self._folder)  # noqa: SIM115
            offset = self._file.seek(0, 2) if offset is None else self._file.seek(offset)
            self._file.write(byte_view(row))
            self._file.flush()
        except OSError as error:
            message = f"cannot write the state of clients to {self._folder}: {error.strerror or error}"
            raise RecordError(message, f"{REMEDY}; or raise client_state_memory") from error
        return offset
