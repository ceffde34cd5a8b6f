"""State of clients between their rounds, at the process that trains them."""

from collections.abc import Collection

import numpy as np
import torch

from kuiper._base.memory.buffers import empty
from kuiper.optim import State
from kuiper.record.checkpoint import StoredTensor, TensorRows
from kuiper.record.state_store import StateStore, Version, byte_view


class ClientStates:
    """Named tensors of each client, stored only once the client has trained.

    Args:
        fresh: the state (1, ...) of a client that has not trained. A client that is taken over from a lost process
            begins with it too.
    """

    def __init__(self, fresh: State, store: StateStore) -> None:
        self.fresh, self._store = {name: each[0] for name, each in fresh.items()}, store
        self._versions: dict[str, dict[int, Version]] = {name: {} for name in fresh}
        self._inherited: State = {}

    @property
    def state(self) -> State:
        """The tensors of `fresh` that a fork has set. Its checkpoints hold them, as its model does not give them."""
        return self._inherited

    @state.setter
    def state(self, tensors: State) -> None:
        for name, each in tensors.items():
            if name in self.fresh and each.shape == self.fresh[name].shape:
                self.fresh[name] = self._inherited[name] = each

    def of(self, nodes: np.ndarray, names: Collection[str] | None = None) -> State:
        """Return a copy of the state (m, ...) of some clients (m,): all of it, or the named tensors."""
        state = {}
        for name in self.fresh if names is None else names:
            state[name] = empty((len(nodes), *self.fresh[name].shape), self.fresh[name])
            for node, row in zip(nodes.tolist(), state[name], strict=True):
                self._read(name, node, row)
        return state

    def keep(self, nodes: np.ndarray, state: State) -> None:
        """Store tensors (m, ...) of some clients (m,).

        Raises:
            RecordError: the disk is full.
        """
        for name, rows in state.items():
            versions = self._versions[name]
            for node, row in zip(nodes.tolist(), rows.detach().to(self.fresh[name].dtype), strict=True):
                if in_memory := self._store.edit(versions.get(node)):
                    in_memory[0].copy_(row)
                else:
                    self._store.discard(versions.pop(node, None))
                    versions[node] = self._store.add([row.expand_as(self.fresh[name])])

    def restore(self, nodes: list[int], name: str, stored: StoredTensor) -> None:
        """Continue from the rows that a checkpoint has for some clients."""
        self._versions[name] = dict(zip(nodes, stored.add_to(self._store), strict=True))

    def trained(self, nodes: np.ndarray) -> np.ndarray:
        """Return those of some clients that have stored state."""
        return nodes[np.isin(nodes, [node for versions in self._versions.values() for node in versions])]

    def rows(self, nodes: np.ndarray) -> dict[str, TensorRows]:
        """Return the state (m, ...) of some clients (m,) for a checkpoint."""
        rows, ids = {}, nodes.tolist()
        for name, fresh in self.fresh.items():
            versions = self._versions[name]
            for node in ids - versions.keys():
                self.keep(np.array([node]), {name: fresh[None]})
            rows[name] = TensorRows(fresh.dtype, (len(ids), *fresh.shape), [versions[node] for node in ids])
        return rows

    def _read(self, name: str, node: int, row: torch.Tensor) -> None:
        if (version := self._versions[name].get(node)) is None or not version.size:
            row.copy_(self.fresh[name])
        elif version.pieces and isinstance(tensor := version.pieces[0], torch.Tensor):
            row.copy_(tensor)
        elif row.is_cpu and version.file:
            version.read_file(byte_view(row))
        else:
            row.copy_(torch.frombuffer(version.read(), dtype=row.dtype).view(row.shape))
