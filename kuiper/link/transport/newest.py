"""Mailboxes that hold one row per sender, of whatever step.

No frame waits, so a sender that is far ahead holds back nothing that it sends behind its row. A sender takes the memory
of at most two rows at a time, the newest one and one that arrives.
"""

import time
from typing import NamedTuple

import numpy as np
import torch

from kuiper.link.channel import STEP, Channel
from kuiper.link.gathered import Gathered
from kuiper.link.transport.mailbox import Mailbox
from kuiper.link.transport.wire import Header, byte_view


class _Row(NamedTuple):
    step: int
    frame: int
    """Number of the frame that it came in, in order of arrival."""
    time: float
    row: torch.Tensor
    columns: np.ndarray


class NewestMailbox(Mailbox):
    """The newest row of each sender. It counts for its own step and for those before it.

    `take` adds the column STEP: the step that each row was sent at.
    """

    def __init__(self, channel: Channel) -> None:
        super().__init__(channel)
        self._newest: dict[int, _Row] = {}
        self._arriving: dict[int, dict[int, torch.Tensor]] = {}
        """By the first node of a frame and its step, its rows (m, d). A node that has moved may have two."""
        self._frames = 0

    def buffers(self, header: Header, nodes: np.ndarray) -> list[memoryview] | None:
        with self._changed:
            if not self._wants(header.step, nodes.tolist()) or self._shut:
                return None
            rows = torch.empty((len(nodes), self.channel.wire_width), dtype=self.channel.wire_dtype)
            self._arriving.setdefault(int(nodes[0]), {})[header.step] = rows
            return [byte_view(rows)] if self.channel.width else []

    def _wants(self, step: int, nodes: list[int]) -> bool:
        self._changed.wait_for(lambda: self._shut or self._expected is not None)
        return step > self.closed_step

    def arrived(self, header: Header, nodes: np.ndarray, columns: np.ndarray | None) -> None:
        self.put(header.step, nodes, self._arriving[int(nodes[0])].pop(header.step), columns)

    def forget(self, nodes: np.ndarray) -> None:
        with self._changed:
            for node in nodes.tolist():
                self._arriving.pop(node, None)

    def put(self, step: int, nodes: np.ndarray, rows: torch.Tensor, columns: np.ndarray | None = None) -> None:
        with self._changed:
            self._frames += 1
            for index, node in enumerate(nodes.tolist()):
                if self._wants(step, [node]):  # it may have become too old while it came
                    values = np.empty(0) if columns is None else columns[index]
                    self._newest[node] = _Row(step, self._frames, time.monotonic(), rows[index], values)
        self.signal.set()

    def arrivals(self, step: int) -> tuple[np.ndarray, np.ndarray]:
        with self._changed:
            senders = self._senders(step)
            rows = map(self._newest.get, senders.tolist())
            return senders, np.array([row.frame if row and row.step >= step else 0 for row in rows], np.int64)

    def take(self, step: int, nodes: np.ndarray) -> Gathered:
        with self._changed:
            self.closed_step = step
            taken, missing = [self._newest[node] for node in nodes.tolist()], np.setdiff1d(self._senders(step), nodes)
        rows = torch.empty(len(taken), self.channel.wire_width, dtype=self.channel.wire_dtype)
        columns = np.empty((len(taken), len(self.channel.columns) + 1))
        for index, one in enumerate(taken):
            rows[index], columns[index] = one.row, (*one.columns, one.step)
        return Gathered(nodes, rows, dict(zip((*self.channel.columns, STEP), columns.T, strict=True)), missing=missing)


class CollectedMailbox(NewestMailbox):
    """Answers that `Link.collect` takes, each once. A request stays open when other nodes are asked at a later step."""

    def __init__(self, channel: Channel) -> None:
        super().__init__(channel)
        self.asked_step = 0
        self._asked: dict[int, tuple[int, float]] = {}
        """By node, the step of its open request, and when that was sent, on the monotonic clock."""

    def ask(self, step: int, senders: np.ndarray) -> None:
        with self._changed:
            self.asked_step = step
            self._asked.update(dict.fromkeys(senders.tolist(), (step, time.monotonic())))

    def cancel(self, nodes: np.ndarray) -> None:
        """Close the requests to some nodes, and drop their answers."""
        with self._changed:
            for node in nodes.tolist():
                del self._asked[node]
                self._newest.pop(node, None)

    def _wants(self, step: int, nodes: list[int]) -> bool:
        self._require_asked(step)
        return all(node in self._asked and self._asked[node][0] == step and node not in self._newest for node in nodes)

    def _senders(self, step: int) -> np.ndarray:
        return np.array(sorted(self._asked), np.int64)

    def take(self, step: int, nodes: np.ndarray) -> Gathered:
        got = super().take(step, nodes)
        seconds = np.array([self._newest[node].time - self._asked[node][1] for node in nodes.tolist()])
        self.cancel(nodes)
        return Gathered(nodes, got.rows, got.columns, seconds)
