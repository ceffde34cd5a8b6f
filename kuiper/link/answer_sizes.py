"""The sizes that the virtual clock assumes for attachments that have not been computed yet."""

from __future__ import annotations

import numpy as np
import torch


class AnswerSizes:
    """The bytes that each node last attached to an answer.

    Args:
        first: stands for a node that has not answered yet.

    Attributes:
        misjudged: gathers in which other answers would have counted, had the true sizes been known in advance.
    """

    def __init__(self, first: int = 0) -> None:
        self.first, self.misjudged = first, 0
        self._last: dict[int, int] = {}

    def of(self, nodes: np.ndarray) -> np.ndarray:
        """Return the assumed sizes (k,)."""
        return np.array([self._last.get(node, self.first) for node in nodes.tolist()], np.int64)

    def note(self, nodes: np.ndarray, sizes: np.ndarray) -> None:
        """Take the true sizes (k,) of some answers."""
        changed = sizes != self.of(nodes)
        self._last.update(zip(nodes[changed].tolist(), sizes[changed].tolist(), strict=True))

    @property
    def state(self) -> dict[str, torch.Tensor]:
        """For checkpoints."""
        if not self._last:
            return {}
        return {"last": torch.tensor(sorted(self._last.items())), "misjudged": torch.tensor(self.misjudged)}

    @state.setter
    def state(self, stored: dict[str, torch.Tensor]) -> None:
        self._last, self.misjudged = (dict(stored["last"].tolist()), int(stored["misjudged"])) if stored else ({}, 0)
