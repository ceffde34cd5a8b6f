"""The nodes that the processes of a job host, as the data plane sees them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np

from kuiper._base.roles import OBSERVER, SERVER, WORKER


@dataclass(frozen=True)
class Placement:
    """The process of each node. Process 0 also keeps the directory and the record.

    Attributes:
        blocks: by rank, the ids of the nodes that a process hosts, ascending int64.
        roles: by rank, the role of these nodes.
    """

    blocks: tuple[np.ndarray, ...]
    roles: tuple[str, ...]

    @classmethod
    def of(cls, processes: Sequence[Mapping[str, Any]], workers: int, has_server: bool) -> Placement:
        """Read the placement of a resolved configuration.

        Older runs name neither roles nor the node of process 0.
        """
        first = SERVER if has_server else OBSERVER
        roles = (process.get("role", WORKER if rank else first) for rank, process in enumerate(processes))
        blocks = (np.array(process["nodes"] or [workers], np.int64) for process in processes)
        return cls(tuple(blocks), tuple(roles))

    @cached_property
    def rank_of(self) -> np.ndarray:
        """(nodes,) rank of the process that hosts each node."""
        ranks = np.zeros(sum(len(block) for block in self.blocks), np.int64)
        for rank, block in enumerate(self.blocks):
            ranks[block] = rank
        return ranks

    def ranks(self, *roles: str) -> list[int]:
        """Return the processes whose nodes have one of these roles."""
        return [rank for rank, role in enumerate(self.roles) if role in roles]

    def nodes_of(self, role: str) -> np.ndarray:
        """Return all nodes of a role, ascending."""
        blocks = [self.blocks[rank] for rank in self.ranks(role)]
        return np.sort(np.concatenate(blocks)) if blocks else np.empty(0, np.int64)
