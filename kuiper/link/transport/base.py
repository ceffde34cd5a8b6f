"""The interface of a transport. It knows nothing of quorums, deadlines, clocks or attacks."""

import threading
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import NamedTuple

import numpy as np
import torch

from kuiper.link.answer_sizes import AnswerSizes
from kuiper.link.channel import Channel
from kuiper.link.gathered import Attached, Gathered, Request
from kuiper.link.transport.attendance import Attendance
from kuiper.link.transport.buckets import BucketedMean
from kuiper.link.transport.mailbox import Mailbox
from kuiper.topology import Exchange

ANY = -1
"""The receiver of rows that are not made for one node alone."""
_NOTHING = dict.fromkeys(("bytes_in", "bytes_out", "rows", "late"), 0)
Select = Callable[[Mailbox], Awaitable[np.ndarray]]
"""Waits at a mailbox, and returns the senders whose rows count, ascending."""


class Message(NamedTuple):
    """The arguments of one `Link.send`, with the rows as they travel."""

    channel: Channel
    step: int
    nodes: np.ndarray
    rows: torch.Tensor
    along: Exchange
    columns: dict[str, np.ndarray] | None = None
    keep: int | None = None
    attached: Attached | None = None
    answer_sizes: AnswerSizes | None = None


class Traffic:
    """Counts of bytes and rows since they were last taken; receiving threads and the event loop both add.

    Only charged channels are counted. bytes_in and bytes_out are whole frames that this link received and sent;
    rows are those that count (one per edge; a reduce: the rows of its own nodes);
    late are rows that were expected and do not count.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._moved = dict(_NOTHING)

    def add(self, **moved: int) -> None:
        """Add to bytes_in, bytes_out, rows, late, or one of `kuiper._base.roles.ATTACK_COUNTS`."""
        with self._lock:
            for name, amount in moved.items():
                self._moved[name] = self._moved.get(name, 0) + amount

    def take(self) -> dict[str, int]:
        """Return the counts by name, and begin again at zero."""
        with self._lock:
            taken, self._moved = self._moved, dict(_NOTHING)
        return taken


class Transport(ABC):
    """One rank's connection to the others.

    Attributes:
        in_process: True if all ranks share memory. Rows then travel decoded and by reference, and take no real time.
        nodes: (k,) the block of this rank.
        attendance: the record of connected and lost ranks, which the transport keeps up to date.
        traffic: the bytes that it has really moved.
    """

    in_process = False

    def __init__(self, rank: int, attendance: Attendance) -> None:
        self.rank = rank
        self.nodes = attendance.blocks[rank]
        self.attendance = attendance
        self.traffic = Traffic()

    async def start(self) -> None:  # noqa: B027
        """Finish the setup, once all processes have joined."""

    def expect(self, channel: Channel, along: Callable[[int], Exchange], first: int = 1) -> None:  # noqa: B027
        """Accept rows along these edges, see `Link.expect`."""

    @abstractmethod
    async def send(self, message: Message, ranks: Iterable[int] | None = None) -> None:
        """Send a message to all connected receivers, or to those at some ranks."""

    @abstractmethod
    async def receive(self, channel: Channel, step: int, receiver: int, select: Select) -> Gathered:
        """Return decoded rows for a node or for ANY: the selected ones, or all if they arrive as one message."""

    @abstractmethod
    def requests(self, channel: Channel, chunk_size: int) -> AsyncIterator[Request]:
        """Iterate over the requests to this block, see `Link.requests`."""

    def all_reduce(self, rows: torch.Tensor, overwrite: bool = False) -> BucketedMean | None:
        """Prepare a native reduce of rows (k, d), or return None to have the link send and receive them.

        Args:
            overwrite: True if the rows may serve as its buffer.
        """
        return None

    @abstractmethod
    async def close(self, failed: bool = False) -> None:
        """Tell the others that this rank has finished or failed."""
