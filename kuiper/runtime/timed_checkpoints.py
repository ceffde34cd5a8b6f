"""Checkpoints by wall time, and on `stop`: rank 0 chooses their steps and announces them to the other processes.

A single server announces a step before it sends the next request, so its workers always learn of it in time. Peers and
other servers may run ahead of rank 0. They go only as far as the *horizon*, the step up to which all checkpoints have
been announced, and rank 0 keeps that far enough ahead that they need not wait.
"""

from __future__ import annotations

import math
import os
import signal
import threading
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from kuiper._base.roles import SERVER, WORKER
from kuiper.algorithms.base import Algorithm
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.link.transport.signal import Signal
from kuiper.record.checkpoints import Timer
from kuiper.runtime.pulse import Pulse

WRITING_SHARE = 0.015
"""The most time that writing may take. It leaves room below 2% for copies and waits, which are not measured."""
_LEAD, _LONGEST_LEAD = 1.0, 150.0
"""Seconds from rank 0 to the horizon; up to the second number for peers that must not be held up by stragglers."""
_STOP = -1
"""In place of a step, the message of a process that has been asked to end."""


class TimedCheckpoints(Timer):
    """The timer of one process. Without a mesh, it is that of a simulation.

    Args:
        every: seconds between checkpoints; None for only the one on `stop`.
        say: writes a text to the log.

    Attributes:
        can_stop: True while a checkpoint on `stop` is possible and not complete.
    """

    def __init__(self, every: float | None, pulse: Pulse, say: Callable[[str], None]) -> None:
        self._every, self._pulse, self._say = every or math.inf, pulse, say
        self.can_stop = self._is_stopping = False
        self._mesh: Mesh | None = None
        self._rank, self._lead, self._writers = 0, 0.0, {0}
        self._steps = [0]
        self._horizon = self._reached = self._first = self._stop_step = 0
        self._began = self._chosen_at = self._reached_at = self._longest = 0.0
        self._told: frozenset[int] = frozenset()
        self._written: dict[int, tuple[int, float]] = {}
        """By rank, the step of its last checkpoint and the seconds that it took."""
        self._lock, self._signal = threading.Lock(), Signal()

    def attach(self, mesh: Mesh, conf: Mapping[str, Any], algorithm: Algorithm) -> None:
        """Exchange messages over a mesh, before it connects."""
        self._mesh, self._rank, mesh.on_timing = mesh, mesh.rank, self._received
        self._writers = {rank for rank, role in enumerate(mesh.roles) if role != WORKER or algorithm.stateful}
        if SERVER not in mesh.roles or algorithm.several_quorums:
            self._lead = _LEAD
        skips_stragglers = conf.get("quorum") or conf.get("deadline") or conf["algorithm"].get("asynchronous")
        if SERVER not in mesh.roles and skips_stragglers and conf["clock"] == "wall":  # the observer waits for all
            self._lead = max(_LEAD, min(self._every / 2, _LONGEST_LEAD))

    def start(self, step: int) -> None:
        """Begin to train after a step."""
        self._first = self._reached = step
        self._began = self._chosen_at = self._reached_at = time.monotonic()
        self.can_stop = self._lead <= 10 * _LEAD

    def stop(self) -> None:
        """On SIGTERM, have all processes of a mesh write a checkpoint. Rank 0 then ends, and the others follow it."""
        self._is_stopping = True
        if self._mesh:
            self._mesh.is_stopping = True
        if self._rank and self._mesh:  # in a thread, because the signal may have interrupted another message
            threading.Thread(target=self._mesh.send_timing, args=(_STOP, 0), daemon=True).start()

    def newest(self, step: int) -> int:
        with self._lock:
            if step > self._reached:
                self._reached = step
                if self._rank == 0:
                    self._plan(step)
            return self._steps[bisect_right(self._steps, step) - 1]

    def _plan(self, step: int) -> None:
        """On rank 0 after a step, choose the next checkpoint if its time has come, and move the horizon."""
        now, is_stopping = time.monotonic(), self._is_stopping
        self._longest, self._reached_at = max(self._longest, now - self._reached_at), now
        is_free = self._steps[-1] < step and not self._stop_step
        if is_due := is_free and (is_stopping or now - self._chosen_at >= self._period):
            self._steps.append(max(step, self._horizon + 1))
            self._chosen_at = now
        self._stop_step = self._steps[-1] if is_stopping else 0
        if self._mesh is None:
            return
        seconds = self._lead and max(self._lead, 2 * self._longest)  # the others go on during an evaluation
        lead, alive = math.ceil(seconds * (step - self._first) / (now - self._began)), self._mesh.alive
        if is_due or (lead and self._horizon - step <= lead / 2) or alive != self._told:
            self._horizon, self._told = max(self._horizon, self._steps[-1], step + lead), alive
            self._mesh.send_timing(self._steps[-1], self._horizon)

    @property
    def _period(self) -> float:
        """Seconds between checkpoints. Workers write after their server has."""
        seconds = {rank: each for rank, (_, each) in self._written.items()}
        return max(self._every, (seconds.pop(0, 0) + max(seconds.values(), default=0)) / WRITING_SHARE)

    async def wait_for_plan(self, step: int) -> None:
        while self._rank and self._lead and self._mesh and step > self._horizon and 0 in self._mesh.alive:
            self._signal.clear()
            if step > self._horizon:
                await self._signal.wait(time.monotonic() + 1)  # nothing signals the end of rank 0

    @contextmanager
    def writing(self, step: int) -> Iterator[None]:
        began = time.monotonic()
        self._pulse.phase("write", is_over=False)
        yield
        self._pulse.phase("write", is_over=True)
        milliseconds = math.ceil(1000 * (time.monotonic() - began))
        if self._rank and self._mesh:
            self._mesh.send_timing(step, milliseconds)
        else:
            self._received(0, step, milliseconds)

    def _received(self, rank: int, step: int, value: int) -> None:
        """Handle a checkpoint and the horizon from rank 0, or on rank 0 a written checkpoint and its milliseconds."""
        with self._lock:
            if self._rank:
                if step > max(self._reached, self._steps[-1]):  # else this process no longer has the state of that step
                    self._steps.append(step)
                self._horizon = value
                return self._signal.set()
            if step == _STOP:
                return None if self._is_stopping else os.kill(os.getpid(), signal.SIGTERM)
            before, self._written[rank] = self._period, (step, value / 1000)
            if self._period > before == self._every:
                self._say(f"checkpoints are {self._period:.1f} s apart, so that they cost at most 2% of the time")
            if self._mesh and self._stop_step and self.can_stop:
                writers = self._writers & {0, *self._mesh.alive}
                if all(self._written.get(each, (0,))[0] >= self._stop_step for each in writers):
                    self.can_stop = False
                    os.kill(os.getpid(), signal.SIGTERM)  # its handler ends the process, in the main thread
