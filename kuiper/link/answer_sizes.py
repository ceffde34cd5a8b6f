"""The sizes and the work that the virtual clock assumes for answers that have not been computed yet."""

from typing import Any

import numpy as np
import torch


class AnswerSizes:
    """The bytes that each node last attached to an answer, less those of a row that it left out.

    Args:
        first: stands for a node that has not answered yet: one number, or (n,).

    Attributes:
        misjudged: gathers in which other answers would have counted, had the true sizes been known in advance.
    """

    _dtype: type = np.int64

    def __init__(self, first: Any = 0) -> None:
        self.first, self.misjudged = first, 0
        self._last: dict[int, float] = {}

    def of(self, nodes: np.ndarray) -> np.ndarray:
        """Return the assumed sizes (k,)."""
        first = self.first[nodes].tolist() if isinstance(self.first, np.ndarray) else [self.first] * len(nodes)
        return np.array(list(map(self._last.get, nodes.tolist(), first)), self._dtype)

    def note(self, nodes: np.ndarray, sizes: np.ndarray) -> bool:
        """Take the true sizes (k,) of some answers. Return True if any differs from its estimate."""
        changed = sizes != self.of(nodes)
        self._last.update(zip(nodes[changed].tolist(), sizes[changed].tolist(), strict=True))
        return bool(changed.any())

    @property
    def state(self) -> dict[str, torch.Tensor]:
        """For checkpoints."""
        if not self._last:
            return {}
        last = torch.from_numpy(np.array(sorted(self._last.items()), self._dtype))
        return {"last": last, "misjudged": torch.tensor(self.misjudged)}

    @state.setter
    def state(self, stored: dict[str, torch.Tensor]) -> None:
        self._last, self.misjudged = (dict(stored["last"].tolist()), int(stored["misjudged"])) if stored else ({}, 0)


class AnswerPasses(AnswerSizes):
    """The work of each node's last answer, as a multiple of `Channel.work`."""

    _dtype = np.float64

    def note(self, nodes: np.ndarray, sizes: np.ndarray) -> bool:
        is_valid = np.isfinite(sizes) & (sizes >= 0)  # They come from other processes.
        return super().note(nodes[is_valid], sizes[is_valid])
