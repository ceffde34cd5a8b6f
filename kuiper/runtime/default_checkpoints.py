"""The checkpoints of a job whose spec asks for none: by wall time, and on SIGTERM if a common step is near.

Unlike those of `recover` (timed_checkpoints.py), they must not affect the job. No process waits for one, a failed write
is no error, and a signal ends only the process that gets it. Rank 0 announces each step ahead of time. A peer that has
already passed it says so, and rank 0 chooses a later one.
"""

from __future__ import annotations

import math
import resource
import shutil
import signal
import threading
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kuiper._base.roles import SERVER, WORKER
from kuiper.agent import files
from kuiper.agent.protocol import SKIPPED
from kuiper.agent.survey import memory_limit
from kuiper.algorithms.base import Algorithm
from kuiper.link.transport.attendance import LEFT
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.record.checkpoints import Timer
from kuiper.results import degraded
from kuiper.runtime.timed_checkpoints import WRITING_SHARE

STOP_SECONDS = 3.0
"""How long a stopped job may take to reach the step of its last checkpoint."""
_LEAD, _MARGIN = 0.5, 1.0
"""Seconds by which a step is announced ahead to peers, and that one process allows for another to follow it."""
_DISK_SHARE, _MEMORY_SHARE = 0.1, 0.25
"""The most that one checkpoint may take of the free space."""
_BYTES_PER_SECOND = 100e6
"""The speed that is assumed for the first write."""
_PASSED, _WRITING, _SKIPPED, _STOPPING, _SUCCEEDED = range(-4, -9, -1)
"""Sent in place of a step by `Mesh.send_timing`: the first three to rank 0, the others by it."""


class DefaultCheckpoints(Timer):
    """The timer of one process. Without a mesh, it is that of a simulation.

    Args:
        every: seconds between checkpoints.
        folder: of the process.
        oldest: returns the step of its oldest checkpoint.

    Attributes:
        can_stop: True while a checkpoint on SIGTERM is possible and not complete.
        is_stopping: True once `stop` was called.
        is_obsolete: True once the job has succeeded with all its nodes, so that its checkpoints can be deleted.
        obstacle: why no checkpoint of this job could be resumed; none is written then.
    """

    is_optional = True

    def __init__(self, every: float, folder: Path, oldest: Callable[[], int | None]) -> None:
        self._every, self._folder, self._oldest = every, folder, oldest
        self.can_stop = self.is_stopping = self.is_obsolete = False
        self.obstacle = ""
        self._mesh: Mesh | None = None
        self._rank, self._lead, self._writers = 0, 0.0, {0}
        self._steps = [0]
        self._first = self._reached = 0
        self._stop_step = self._chosen_at = math.inf
        self._began = self._deadline = 0.0
        self._is_off, self._has_estimate = False, False
        self._busy: set[int] = set()
        """The ranks for which a stopping process waits beyond its deadline."""
        self._written: dict[int, tuple[int, float]] = {}
        """By rank, the step of its last checkpoint and the seconds that it took."""
        self._lock = threading.Lock()

    def attach(self, mesh: Mesh, algorithm: Algorithm) -> None:
        """Exchange messages over a mesh, before it connects."""
        self._mesh, self._rank, mesh.on_timing, mesh.on_end = mesh, mesh.rank, self._received, self._peer_ended
        self._writers = {rank for rank, role in enumerate(mesh.roles) if role != WORKER or algorithm.stateful}
        self._lead = _LEAD if SERVER not in mesh.roles or algorithm.several_quorums else 0.0

    def start(self, step: int) -> None:
        """Begin to train after a step."""
        self._first = self._reached = step
        self._began = self._chosen_at = time.monotonic()
        self.can_stop = True

    def newest(self, step: int) -> int:
        with self._lock:
            if step > self._reached:
                self._reached = step
                if self._rank == 0 and self._stop_step == math.inf:
                    self._plan(step)
            return self._steps[bisect_right(self._steps, step) - 1]

    def _plan(self, step: int) -> None:
        """On rank 0 after a step, choose the next checkpoint if its time has come."""
        elapsed, is_stopping = time.monotonic() - self._chosen_at, self.is_stopping
        if not is_stopping and (elapsed < self._every or elapsed * WRITING_SHARE < self._writing_seconds()):
            return
        self._chosen_at += elapsed
        if self._steps[-1] < step and not self._keeps_earlier():
            self._announce(step)
        if is_stopping:
            self._stop_step = max(step, self._steps[-1])

    def _writing_seconds(self) -> float:
        """Return the time that the last checkpoint took. Workers write after their server has."""
        seconds = {rank: each for rank, (_, each) in self._written.items()}
        return seconds.pop(0, 0) + max(seconds.values(), default=0)

    def _announce(self, earliest: int) -> None:
        ahead = self._lead and self._lead * (earliest - self._first) / (time.monotonic() - self._began)
        self._steps.append(earliest + math.ceil(ahead))
        if self._mesh:
            self._mesh.send_timing(self._steps[-1], 0)

    def _absences(self) -> list[degraded.Absence]:
        return list((files.read(str(self._folder), degraded.FILE) or {}).get("absences", ()))

    def _keeps_earlier(self) -> bool:
        """Return True if new checkpoints would displace the last one that has the state of all nodes."""
        oldest = self._oldest() or math.inf
        return self._is_off or any(one["missing_from"] > oldest for one in self._absences())

    def admits(self, step: int, size: int, copied: int) -> bool:
        free, limit = shutil.disk_usage(self._folder).free, memory_limit() or math.inf
        if self.obstacle:
            self.skip(self.obstacle)
        elif size > _DISK_SHARE * free:
            self.skip(f"it needs {size / 1e6:,.1f} MB, and {self._folder} has only {free / 1e6:,.1f} MB free")
        elif copied > _MEMORY_SHARE * max(0, limit - 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss):
            self.skip(f"it needs another {copied / 1e6:,.1f} MB of memory")
        elif self._has_estimate or self.is_stopping or size / _BYTES_PER_SECOND <= WRITING_SHARE * self._every:
            return True
        else:  # Rank 0 postpones the next one as if this one had taken so long.
            self._has_estimate = True
            self._report(0, math.ceil(1000 * size / _BYTES_PER_SECOND))
        return False

    def skip(self, reason: str) -> None:
        with suppress(OSError):
            files.write(str(self._folder / SKIPPED), {"reason": reason})
        self._report(_SKIPPED)

    @contextmanager
    def writing(self, step: int) -> Iterator[None]:
        began, self._has_estimate = time.monotonic(), True
        self._report(_WRITING)
        yield
        files.remove(str(self._folder), SKIPPED)
        self._report(step, math.ceil(1000 * (time.monotonic() - began)))

    def _report(self, kind: int, value: int = 0) -> None:
        if self._rank and self._mesh:
            self._mesh.send_timing(kind, value)
        else:
            self._received(0, kind, value)

    def _received(self, rank: int, kind: int, value: int) -> None:
        with self._lock:
            if self._rank == 0:
                self._take_report(rank, kind, value)
            elif kind == _STOPPING:
                self._busy.add(0)
            elif kind == _SUCCEEDED:
                self.is_obsolete = True
            elif kind > self._reached:
                self._steps.append(kind)
            elif self._lead:
                self._report(_PASSED, self._reached)

    def _take_report(self, rank: int, kind: int, value: int) -> None:
        """On rank 0, handle a message about a checkpoint. A step comes with the milliseconds of its write."""
        if kind == _WRITING:
            self._busy.add(rank)
        elif kind == _PASSED and value >= self._steps[-1]:
            self._announce(max(value, self._reached) + 1)
            self._stop_step = max(self._stop_step, self._steps[-1])
        elif kind == _SKIPPED:
            self._busy.discard(rank)
            self._is_off = len(self._writers) > 1
        elif kind >= 0:
            self._written[rank] = kind, value / 1000
            self._deadline = max(self._deadline, time.monotonic() + _MARGIN)
            self._busy.discard(rank)
            writers = self._writers & {0, *(self._mesh.alive if self._mesh else ())}
            if all(self._written.get(each, (0,))[0] >= self._stop_step for each in writers):
                self.end()

    def succeed(self) -> None:
        """On rank 0 after the last step, release the checkpoints of all processes unless `resume` may need them."""
        self.is_obsolete = not (self.is_stopping or self._absences())
        self.can_stop &= self.is_stopping
        if self.is_obsolete and self._mesh:
            self._mesh.send_timing(_SUCCEEDED, 0)

    def stop(self) -> None:
        """On SIGTERM, train on until a last checkpoint is written or overdue, and then raise that signal again."""
        if not self.is_stopping:
            self.is_stopping = True
            threading.Thread(target=self._await_checkpoint, daemon=True).start()

    def _await_checkpoint(self) -> None:
        order = (files.read(str(self._folder), "agent.json") or {}) | (files.read(str(self._folder), "stop") or {})
        latest = time.monotonic() + order.get("grace", math.inf) / 2  # The model and the trackers need the rest.
        self._deadline = time.monotonic() + STOP_SECONDS + (_MARGIN if self._rank else 0.0)
        if self._mesh:
            self._mesh.is_stopping = True
            if self._rank == 0:
                self._mesh.send_timing(_STOPPING, 0)
        if self._rank or not self._keeps_earlier():
            while time.monotonic() < (latest if self._busy else min(latest, self._deadline)):
                time.sleep(0.05)
        self.end()

    def _peer_ended(self, name: str, reason: str) -> None:
        if self.is_stopping and reason != LEFT:
            self.end()
            threading.Event().wait()  # The role must not record a loss and take another step.

    def end(self) -> None:
        """Give up waiting, and have the handler of SIGTERM end the process."""
        if self.can_stop:
            self.can_stop = False
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
