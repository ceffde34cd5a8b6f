"""Memory for the rows of one channel and step, as they arrive."""

import time

import numpy as np
import torch

from kuiper._base.memory.buffers import empty
from kuiper.link.channel import Channel
from kuiper.link.gathered import attached_column
from kuiper.link.transport.wire import byte_view

ABSENT, ARRIVING, ARRIVED = range(3)
"""States of a sender's row."""


class Slot:
    """Rows of one channel and step.

    Attributes:
        senders: (m,) ascending ids of the nodes expected.
        rows: (m, d).
        columns: (m, c) float64.
        attached: (m,) the attachments, on a channel that allows them.
        state: (m,) absent, arriving or arrived.
        frame: (m,) number of the frame that a row came in, in order of arrival, from 1; 0 before.
        time: (m,) when it came, in seconds of the monotonic clock.
    """

    def __init__(self, channel: Channel, senders: np.ndarray, rows: torch.Tensor) -> None:
        self.senders = senders
        self.rows = rows
        self.columns = np.zeros((len(senders), len(channel.columns)))
        self.attached = attached_column([np.empty(0, np.uint8)] * len(senders) if channel.attached else ())
        self.state = np.zeros(len(senders), np.int8)
        self.frame = np.zeros(len(senders), np.int64)
        self.time = np.zeros(len(senders))

    def indices(self, nodes: np.ndarray) -> np.ndarray | None:
        """Return the rows' indices of nodes, or None when one of them is not expected."""
        indices = np.searchsorted(self.senders, nodes)
        inside = indices < len(self.senders)
        return indices if inside.all() and (self.senders[indices] == nodes).all() else None

    def views(self, indices: np.ndarray) -> list[memoryview]:
        """Return the memory for the rows of one frame."""
        if indices[-1] - indices[0] == len(indices) - 1:
            return [byte_view(self.rows[indices[0] : indices[-1] + 1])]
        return [byte_view(self.rows[index]) for index in indices]

    def complete(self, indices: np.ndarray, columns: np.ndarray | None) -> None:
        """Note that the rows of one frame have arrived."""
        if columns is not None:
            self.columns[indices] = columns
        self.frame[indices] = self.frame.max(initial=0) + 1
        self.time[indices] = time.monotonic()
        self.state[indices] = ARRIVED

    def counted(self, mask: np.ndarray) -> torch.Tensor:
        """Return the rows of a mask (m,); all of them without a copy."""
        return self.rows if mask.all() else self.rows[torch.from_numpy(np.flatnonzero(mask))]


class SumSlot(Slot):
    """Sums over the senders of each frame, of one channel and step; `rows` is (0, d).

    The memory goes with the processes that send, and not with the senders.
    """

    def __init__(self, channel: Channel, senders: np.ndarray, rows: torch.Tensor) -> None:
        super().__init__(channel, senders, rows)
        self._arriving: dict[int, torch.Tensor] = {}
        """By the index of a frame's first sender."""
        self._sums: list[tuple[np.ndarray, torch.Tensor]] = []
        """Indices of the senders, and the sum (d,) over them, of each frame that has arrived."""

    def views(self, indices: np.ndarray) -> list[memoryview]:
        row = self._arriving[int(indices[0])] = empty(self.rows.shape[1:], self.rows, torch.float64)
        return [byte_view(row)]

    def complete(self, indices: np.ndarray, columns: np.ndarray | None) -> None:
        super().complete(indices, columns)
        self._sums.append((indices, self._arriving.pop(int(indices[0]))))

    def counted(self, mask: np.ndarray) -> torch.Tensor:
        """Return the sum (1, d) float64 over the senders of a mask (m,), which has all senders of a frame or none."""
        total = empty((1, self.rows.shape[1]), self.rows, torch.float64).zero_()
        for indices, row in self._sums:
            if mask[indices].all():
                total += row
        return total
