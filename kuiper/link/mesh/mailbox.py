"""Received rows of one channel: a matrix per step, which the receiving threads fill.

The threads of the mesh call `buffers` and `arrived`; the event loop waits in `gather`. A late,
repeated or unexpected frame gets no memory. A peer that is ahead of this process waits in its
own receiving thread, so that TCP slows it down.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from collections.abc import Callable
from math import inf

import numpy as np
import torch

from kuiper.errors import ProtocolError, QuorumLost
from kuiper.link.channel import SUM, Channel
from kuiper.link.gathered import Gathered
from kuiper.link.mesh.slots import ABSENT, ARRIVED, ARRIVING, Slot, SumSlot
from kuiper.link.mesh.wire import Header

_AHEAD = 2  # steps that a sender may be ahead of this gather
_AHEAD_WITHOUT_ROWS = 100  # the same on a channel of columns alone
_NONE = np.empty(0, np.int64)


class Mailbox:
    """The rows of one channel, from one gather to the next.

    Args:
        live: mask (m,) of given nodes whose process is alive.
        keys: (nodes (m,), step) -> (m,), the order of nodes whose rows came in one frame.
    """

    def __init__(
        self,
        channel: Channel,
        live: Callable[[np.ndarray], np.ndarray],
        keys: Callable[[np.ndarray, int], np.ndarray] = lambda nodes, step: nodes,
    ) -> None:
        self.channel = channel
        self._keys = keys
        self.loop: asyncio.AbstractEventLoop | None = None
        self._expected: Callable[[int], np.ndarray] | None = None
        self.closed_step = 0
        self._reached = 0
        self.asked_step: int | None = None  # of answers: nothing is due before it is asked for
        self._asked_at = 0.0
        self._live = live
        self._slots: dict[int, Slot] = {}
        self._spare: deque[torch.Tensor] = deque()
        self._last: Slot | None = None
        self._changed = threading.Condition()
        self._wake: asyncio.Event | None = None
        self._shut = False

    # -- the receiving threads ------------------------------------------------------------

    def buffers(self, header: Header, nodes: np.ndarray) -> list[memoryview] | None:
        """Return memory for the rows of a frame; None when they are late, repeated or not expected.

        Waits while the step is too far ahead of this process.

        Raises:
            ProtocolError: this process has not asked for rows of this step.
        """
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

    def _unasked(self, step: int) -> bool:
        """True if this process has begun to ask for rows, and has not asked for those of this step."""
        return self.asked_step is not None and step > self.asked_step

    def _require_asked(self, step: int) -> None:
        if self._unasked(step):
            unit = self.channel.unit
            raise ProtocolError(
                f"channel {self.channel.name}: a row for {unit} {step}, asked for {unit} {self.asked_step}"
            )

    def _due(self, step: int) -> bool:
        """True if this process has come far enough to take rows of a step."""
        ahead = _AHEAD if self.channel.width else _AHEAD_WITHOUT_ROWS
        return self._expected is not None and step <= max(self.closed_step + ahead, self._reached)

    def arrived(self, header: Header, nodes: np.ndarray, columns: np.ndarray | None) -> None:
        """Take note that a frame is complete in the memory that `buffers` gave."""
        with self._changed:
            slot = self._slots.get(header.step)
            if slot is None:
                return  # the gather ended while the row was on its way
            slot.complete(np.searchsorted(slot.senders, nodes), columns)
        self.wake()

    def forget(self, nodes: np.ndarray) -> None:
        """Forget the rows that a lost process had begun to send: its next attempt may send them again."""
        with self._changed:
            for slot in self._slots.values():
                slot.state[np.isin(slot.senders, nodes) & (slot.state == ARRIVING)] = ABSENT

    def put(self, step: int, nodes: np.ndarray, rows: torch.Tensor, columns: np.ndarray | None = None) -> None:
        """Copy in the rows of this process's own nodes, as far as they are expected."""
        with self._changed:
            slot = self._slot(step)
            mine = np.isin(nodes, slot.senders)
            indices = np.searchsorted(slot.senders, nodes[mine])
            slot.rows[torch.from_numpy(indices)] = rows[torch.from_numpy(np.flatnonzero(mine))]
            slot.complete(indices, None if columns is None else columns[mine])
        self.wake()

    def wake(self) -> None:
        """Let `gather` look again: rows have arrived, or a peer is gone."""
        if self._wake is not None and self.loop is not None and not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self._wake.set)

    def shut(self) -> None:
        """End the wait of every receiving thread; no frame gets memory from now on."""
        with self._changed:
            self._shut = True
            self._changed.notify_all()

    # -- the event loop -------------------------------------------------------------------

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

    async def gather(
        self,
        step: int,
        quorum: int | None,
        deadline: float | None,
        minimum: int,
        rejoin_deadline: Callable[[], float] = lambda: 0.0,
    ) -> tuple[Gathered, np.ndarray]:
        """Wait for the rows that count; return them in node order, and the nodes whose rows the deadline cut off.

        With a quorum exactly the first rows count, however many have arrived when this coroutine wakes.

        Args:
            rejoin_deadline: called when too few senders are alive: until when (seconds of the monotonic clock)
                lost processes may rejoin.

        Raises:
            QuorumLost: fewer than `minimum` rows are still possible, or have arrived by the deadline.
        """
        self.loop = asyncio.get_running_loop()
        wake = self._wake = asyncio.Event()
        with self._changed:
            self.reach(step)
            slot = self._slot(step)
        ends = inf if deadline is None else self.loop.time() + deadline
        while True:
            wake.clear()
            with self._changed:
                arrived = slot.state == ARRIVED
            wanted = len(arrived) if quorum is None else min(quorum, len(arrived))
            try:
                possible = arrived | self._live(slot.senders)
            except QuorumLost:
                if arrived.sum() < max(minimum, wanted):
                    raise
                possible = arrived  # these rows suffice: the error belongs to the next gather
            wanted = min(wanted, possible.sum())
            overdue = self.loop.time() >= ends
            if arrived.sum() >= max(minimum, wanted):
                counted = slot.first(max(minimum, wanted), arrived, self._keys(slot.senders, step))
                return self._close(step, slot, counted), _NONE
            if overdue and arrived.sum() >= minimum:
                return self._close(step, slot, arrived), slot.senders[~arrived]
            until = inf if overdue else ends
            if overdue or possible.sum() < minimum:
                until = min(until, rejoin_deadline())
                if (self._live(slot.senders) & ~possible).any():  # some have rejoined: their time begins now
                    ends = inf if deadline is None else self.loop.time() + deadline
                    continue
                if self.loop.time() >= until:
                    raise self._too_few(step, slot, arrived, possible, minimum, deadline if overdue else None)
            try:
                async with asyncio.timeout_at(None if until == inf else until):
                    await wake.wait()
            except TimeoutError:
                continue

    def _too_few(
        self, step: int, slot: Slot, arrived: np.ndarray, possible: np.ndarray, minimum: int, deadline: float | None
    ) -> QuorumLost:
        where = f"{self.channel.name}, {self.channel.unit} {step}"
        if deadline is None:
            return QuorumLost(
                f"{where}: {possible.sum()} of {len(slot.senders)} senders are alive, {minimum} are needed",
                "look for the first error: `kuiper logs JOB --errors`; to survive more, declare a larger `f`",
            )
        return QuorumLost(
            f"{where}: {arrived.sum()} rows after the deadline of {deadline:g} s, {minimum} are needed; "
            f"missing: nodes {slot.senders[~arrived].tolist()}",
            "raise `deadline`, or declare a larger `f`",
        )

    def _slot(self, step: int) -> Slot:
        slot = self._slots.get(step)
        if slot is None:
            assert self._expected is not None  # a frame waits for `expect`, and so does a gather
            senders = np.asarray(self._expected(step))
            summed = self.channel.layout == SUM
            shape = (0 if summed else len(senders), self.channel.wire_width)
            reusable = next((rows for rows in self._spare if rows.shape == shape), None)
            if reusable is None:
                reusable = torch.empty(shape, dtype=self.channel.wire_dtype)
            else:
                self._spare = deque(rows for rows in self._spare if rows is not reusable)
            slot = self._slots[step] = (SumSlot if summed else Slot)(self.channel, senders, reusable)
        return slot

    def _close(self, step: int, slot: Slot, counted: np.ndarray) -> Gathered:
        """End a step with the rows of a mask (m,). Its memory is reused once the next step is closed too."""
        with self._changed:
            self.closed_step = step
            del self._slots[step]
            if self._last is not None and not (self._last.state == ARRIVING).any():
                self._spare = deque([*self._spare, self._last.rows], maxlen=_AHEAD)
            self._last = slot
            self._changed.notify_all()
        columns = slot.columns[counted]
        named = {name: columns[:, index] for index, name in enumerate(self.channel.columns)}
        seconds = np.empty(0) if self.asked_step is None else slot.time[counted] - self._asked_at
        return Gathered(slot.senders[counted], slot.counted(counted), named, seconds, slot.senders[~counted])
