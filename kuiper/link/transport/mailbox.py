"""Received rows of one channel: a matrix per step, which the receiving threads fill.

Those threads call `buffers` and `arrived`; the event loop calls `arrivals` and `take`. A late,
repeated or unexpected frame gets no memory. A peer that is ahead of this process waits in its
own receiving thread, so that TCP slows it down.
"""

import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence

import numpy as np
import torch

from kuiper._base.node_sets import among
from kuiper.errors import ProtocolError
from kuiper.link.channel import ATTACHED, SUM, Channel
from kuiper.link.gathered import Gathered, attached_column
from kuiper.link.transport.signal import Signal
from kuiper.link.transport.slots import ABSENT, ARRIVING, Slot, SumSlot
from kuiper.link.transport.wire import Header

_AHEAD = 2  # steps that a sender may be ahead of this gather
_AHEAD_WITHOUT_ROWS = 100  # the same on a channel of columns alone


class Mailbox(ABC):
    """The received rows of one channel, until a schedule takes them.

    Attributes:
        signal: set when rows have arrived, or a peer has come or gone.
    """

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.signal = Signal()
        self.closed_step = 0
        self.asked_step: int | None = None  # of answers: nothing is due before it is asked for
        self._asked_at = 0.0
        self._expected: Callable[[int], np.ndarray] | None = None
        self._reached = 0
        self._changed = threading.Condition()
        self._shut = False

    @abstractmethod
    def buffers(self, header: Header, nodes: np.ndarray) -> list[memoryview] | None:
        """Return memory for the rows of a frame; None when they are late, repeated or not expected.

        Raises:
            ProtocolError: this process has not asked for rows of this step.
        """

    @abstractmethod
    def arrived(self, header: Header, nodes: np.ndarray, columns: np.ndarray | None) -> None:
        """Take note that a frame is complete in the memory that `buffers` gave."""

    @abstractmethod
    def forget(self, nodes: np.ndarray) -> None:
        """Forget the rows that a lost process had begun to send: its next attempt may send them again."""

    @abstractmethod
    def put(self, step: int, nodes: np.ndarray, rows: torch.Tensor, columns: np.ndarray | None = None) -> None:
        """Copy in the rows of this process's own nodes, as far as they are expected."""

    @abstractmethod
    def arrivals(self, step: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the expected senders (m,), and the order (m,) in which their frames arrived: from 1, 0 for not yet."""

    @abstractmethod
    def take(self, step: int, nodes: np.ndarray) -> Gathered:
        """End a step with the rows of some senders (k,) that have arrived, ascending."""

    def shut(self) -> None:
        """End the wait of every receiving thread; no frame gets memory from now on."""
        with self._changed:
            self._shut = True
            self._changed.notify_all()

    def expect(self, senders: Callable[[int], np.ndarray]) -> None:
        """Declare whose rows are gathered at a step; frames that came earlier wait for this."""
        with self._changed:
            self._expected = senders
            self._changed.notify_all()

    def reach(self, step: int) -> None:
        """Take rows up to a step, however long ago the last gather was: a frame that waits holds up all behind it."""
        with self._changed:
            self._reached = max(self._reached, step)
            self._changed.notify_all()

    def ask(self, step: int, senders: np.ndarray) -> None:
        """Open a step on a channel of answers: from now on rows of it are due from `senders`."""
        with self._changed:
            self.asked_step, self._asked_at = step, time.monotonic()
            self.closed_step = step - 1
            self._expected = lambda _: senders
            self._changed.notify_all()

    def _unasked(self, step: int) -> bool:
        """True if this process has begun to ask for rows, and has not asked for those of this step."""
        return self.asked_step is not None and step > self.asked_step

    def _require_asked(self, step: int) -> None:
        if self._unasked(step):
            unit = self.channel.unit
            raise ProtocolError(
                f"channel {self.channel.name}: a row for {unit} {step}, asked for {unit} {self.asked_step}"
            )

    def _senders(self, step: int) -> np.ndarray:
        assert self._expected is not None  # a frame waits for `expect`, and so does a gather
        return np.asarray(self._expected(step))


class StepMailbox(Mailbox):
    """One matrix per step. Its memory is reused once the next step is taken too."""

    def __init__(self, channel: Channel) -> None:
        super().__init__(channel)
        self._slots: dict[int, Slot] = {}
        self._spare: deque[torch.Tensor] = deque()
        self._last: Slot | None = None

    def buffers(self, header: Header, nodes: np.ndarray) -> list[memoryview] | None:
        with self._changed:
            self._changed.wait_for(lambda: self._shut or self._unasked(header.step) or self._due(header.step))
            self._require_asked(header.step)
            if self._shut or header.step <= self.closed_step:
                return None
            slot = self._slot(header.step)
            indices = slot.indices(nodes)
            if indices is None or (slot.state[indices] != ABSENT).any():
                return None
            slot.state[indices] = ARRIVING
            return slot.views(indices) if self.channel.width else []

    def _due(self, step: int) -> bool:
        """True if this process has come far enough to take rows of a step."""
        ahead = _AHEAD if self.channel.width or self.channel.attached else _AHEAD_WITHOUT_ROWS
        return self._expected is not None and step <= max(self.closed_step + ahead, self._reached)

    def attach(self, step: int, nodes: np.ndarray, attachments: Sequence[np.ndarray]) -> None:
        """Take the attachments of a frame that is about to have `arrived`."""
        with self._changed:
            if (slot := self._slots.get(step)) is not None:
                slot.attached[np.searchsorted(slot.senders, nodes)] = attached_column(attachments)

    def arrived(self, header: Header, nodes: np.ndarray, columns: np.ndarray | None) -> None:
        with self._changed:
            slot = self._slots.get(header.step)
            if slot is None:
                return  # the gather ended while the row was on its way
            slot.complete(np.searchsorted(slot.senders, nodes), columns)
        self.signal.set()

    def forget(self, nodes: np.ndarray) -> None:
        with self._changed:
            for slot in self._slots.values():
                slot.state[among(slot.senders, nodes) & (slot.state == ARRIVING)] = ABSENT

    def put(self, step: int, nodes: np.ndarray, rows: torch.Tensor, columns: np.ndarray | None = None) -> None:
        with self._changed:
            slot = self._slot(step)
            mine = among(nodes, slot.senders)
            indices = np.searchsorted(slot.senders, nodes[mine])
            slot.rows[torch.from_numpy(indices)] = rows if mine.all() else rows[torch.from_numpy(mine)]
            slot.complete(indices, None if columns is None else columns[mine])
        self.signal.set()

    def arrivals(self, step: int) -> tuple[np.ndarray, np.ndarray]:
        with self._changed:
            slot = self._slot(step)
            return slot.senders, slot.frame.copy()

    def _slot(self, step: int) -> Slot:
        slot = self._slots.get(step)
        if slot is None:
            senders = self._senders(step)
            summed = self.channel.layout == SUM
            shape = (0 if summed else len(senders), self.channel.wire_width)
            reusable = next((rows for rows in self._spare if rows.shape == shape), None)
            if reusable is None:
                reusable = torch.empty(shape, dtype=self.channel.wire_dtype)
            else:
                self._spare = deque(rows for rows in self._spare if rows is not reusable)
            slot = self._slots[step] = (SumSlot if summed else Slot)(self.channel, senders, reusable)
        return slot

    def take(self, step: int, nodes: np.ndarray) -> Gathered:
        with self._changed:
            self.closed_step = step
            slot = self._slots.pop(step)
            if self._last is not None and not (self._last.state == ARRIVING).any():
                self._spare = deque([*self._spare, self._last.rows], maxlen=_AHEAD)
            self._last = slot
            self._changed.notify_all()
        counted = among(slot.senders, nodes)
        columns = slot.columns if counted.all() else slot.columns[counted]
        named = {name: columns[:, index] for index, name in enumerate(self.channel.columns)}
        if self.channel.attached:
            named[ATTACHED] = slot.attached[counted]
            slot.attached = slot.attached[:0]  # The slot outlives this step.
        seconds = np.empty(0) if self.asked_step is None else slot.time[counted] - self._asked_at
        return Gathered(slot.senders[counted], slot.counted(counted), named, seconds, slot.senders[~counted])
