"""State of clients between their rounds, at the process that trains them."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import numpy as np
import torch

from kuiper.optim import State


class ClientStates:
    """Tensors with a row for each client.

    A client of another process is taken over from a lost one: it begins with fresh state when it is first asked here.

    Args:
        nodes: (k,) clients of this process, ascending.
        state: of these clients (k, ...), which `keep` changes in place.
        fresh: number of clients -> the state of as many that have not taken part yet.
    """

    def __init__(self, nodes: np.ndarray, state: State, fresh: Callable[[int], State]) -> None:
        self._tables = [(nodes, state)]
        self._fresh = fresh

    def of(self, nodes: np.ndarray) -> State:
        """Return a copy of the state (m, ...) of some clients (m,)."""
        state = self._fresh(len(nodes))
        if not state:
            return state
        taken_over = np.setdiff1d(nodes, np.concatenate([block for block, _ in self._tables]))
        if len(taken_over):
            self._tables.append((taken_over, self._fresh(len(taken_over))))
        for index, rows, table in self._parts(nodes):
            for name, each in state.items():
                each[index] = table[name][rows]
        return state

    def keep(self, nodes: np.ndarray, state: State) -> None:
        """Keep the state (m, ...) of some clients (m,), which `of` has returned before."""
        if state:
            for index, rows, table in self._parts(nodes):
                for name, each in state.items():
                    table[name][rows] = each[index]

    def _parts(self, nodes: np.ndarray) -> Iterator[tuple[torch.Tensor, torch.Tensor, State]]:
        """Iterate over the tables that have some of the clients: their indices in `nodes`, their rows, the table."""
        for block, table in self._tables:
            index = np.flatnonzero(np.isin(nodes, block))
            if len(index):
                yield torch.from_numpy(index), torch.from_numpy(np.searchsorted(block, nodes[index])), table
