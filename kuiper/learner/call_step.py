"""The step of the user's call that is in progress. A dataset that a node keeps between its calls follows it."""

import mmap
import os

import numpy as np


class CallStep:
    """One number per process that makes calls. The persistent workers of its DataLoaders see it change."""

    def __init__(self) -> None:
        self._cells: dict[int, np.ndarray] = {}

    def cell(self) -> np.ndarray:
        """Return this process's array (1,), which is shared with its forks. It holds 0 before the first call."""
        if os.getpid() not in self._cells:
            self._cells[os.getpid()] = np.frombuffer(mmap.mmap(-1, 8), np.int64)
        return self._cells[os.getpid()]
