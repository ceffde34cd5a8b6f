"""Checkpoints by wall time: rank 0 chooses their steps and announces them to the other processes.

A single server announces a step before it sends the next request, so its workers always learn of it in time. Peers and
other servers may run ahead of rank 0, which therefore announces a step before it ends:

- Without `recover`, nobody waits. Peers report their slow steps, so that rank 0 can plan ahead of them while it
  evaluates. A peer that has passed the announced step says so, and rank 0 replaces it by a later one.
- With `recover`, peers go only as far as the *horizon*, the step up to which all checkpoints have been announced.
  Rank 0 keeps that a few seconds ahead of them.
"""

import math
import resource
import shutil
import threading
import time
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from kuiper._base.byte_sizes import size_text
from kuiper._base.roles import SERVER, WORKER
from kuiper.agent import files
from kuiper.agent.protocol import CHECKPOINT_PLAN, SKIPPED, CheckpointPlan
from kuiper.agent.survey import memory_limit
from kuiper.algorithms.base import Algorithm
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.link.transport.signal import Signal
from kuiper.record.checkpoints import KEPT, CheckpointManager, Timer
from kuiper.results import degraded
from kuiper.runtime.checkpoint_policy import BYTES_PER_SECOND, SHARE, CheckpointPolicy
from kuiper.runtime.pulse import Pulse

_NOTICE, _TICK = 0.5, 0.1
"""Seconds by which peers learn of a default checkpoint in advance, and between two decisions during a step."""
_LEAD, _LONGEST_LEAD = 1.0, 150.0
"""Seconds from rank 0 to the horizon; up to the second number for peers that must not be held up by stragglers."""
_DISK_SHARE, _MEMORY_SHARE = 0.1, 0.25
"""The most that one default checkpoint may take of the free space. That of a stop may take all of it."""
_REACHED, _PASSED, _ACCEPTED, _WRITING, _SKIPPED, _POSTPONED, _KEEP, _SUCCEEDED = range(-4, -12, -1)
"""Sent in place of a step by `Mesh.send_timing`: the last two by rank 0, the others to it."""


class CheckpointTimer(Timer):
    """The timer of one process. Without a mesh, it is that of a simulation.

    Attributes:
        reached: the last step that has ended.
        last_step: on rank 0, the step of the checkpoint that a stop waits for, once it is chosen.
        is_running: True from `start` to `close`.
        is_stopping: True if the next checkpoint is due at once, and is the last.
        is_obsolete: True once the job has succeeded with all its nodes, so that default checkpoints can be deleted.
        keeps_last: True if the last step gets a default checkpoint, provided that it is cheap. Once the job has
            succeeded, True if rank 0 has written it.
        busy: the ranks that are known to be writing.
        active_at: the time at which a step or a write last ended.
        on_report: called on rank 0 after each report on a checkpoint.
        lock: guards this object and its policy.
    """

    def __init__(
        self, policy: CheckpointPolicy, folder: Path, pulse: Pulse, is_optional: bool, is_binding: bool = False
    ) -> None:
        self.is_binding = is_binding
        self.policy, self.folder, self._pulse, self.is_optional = policy, folder, pulse, is_optional
        self.is_running = self.is_stopping = self.is_obsolete = self.keeps_last = False
        self._wants_last: bool | None = None  # None before the last step
        self._model_bytes = 0
        self.rank = self.reached = self._first = self._horizon = 0
        self.last_step, self.active_at = math.inf, 0.0
        self.busy: set[int] = set()
        self.on_report: Callable[[], None] = lambda: None
        self.lock, self._signal = threading.RLock(), Signal()
        self._mesh: Mesh | None = None
        self._lead, self._writers = 0.0, {0}
        self._steps, self._missed = [0], -1
        self._told: frozenset[int] = frozenset()
        self._is_off = self._has_estimate = False
        self._obstacle = ""
        self._has_server = True
        self._written: dict[int, deque[int]] = {}
        self._ended_at: dict[int, float] = {}  # of the steps that peers have ended before rank 0
        self._accepted: set[tuple[int, int]] = set()
        self._published = CheckpointPlan()

    def attach(self, mesh: Mesh, conf: Mapping[str, Any], algorithm: Algorithm) -> None:
        """Exchange messages over a mesh, before it connects."""
        self._mesh, self.rank, mesh.on_timing = mesh, mesh.rank, self._received
        self._writers = {rank for rank, role in enumerate(mesh.roles) if role != WORKER or algorithm.stateful}
        self._has_server = SERVER in mesh.roles
        if not self._has_server or algorithm.several_quorums:
            self._lead = _LEAD
        skips_stragglers = conf.get("quorum") or conf.get("deadline") or conf["algorithm"].get("asynchronous")
        if not self._has_server and skips_stragglers and conf["clock"] == "wall" and self.is_binding:
            if self.policy.is_automatic:  # Each checkpoint makes these peers wait for their stragglers.
                self.policy.every = 2 * _LONGEST_LEAD
            self._lead = max(_LEAD, min(self.policy.every / 2, _LONGEST_LEAD))

    def start(self, step: int, model_bytes: int, obstacle: str = "") -> None:
        """Begin to train after a step. An `obstacle` says why no checkpoint of this process could be resumed."""
        with self.lock:
            self._first = self.reached = step
            self.policy.start()
            self.policy.estimate = model_bytes / BYTES_PER_SECOND if self.policy.is_automatic else 0.0
            self.is_running, self._obstacle, self._model_bytes = True, obstacle, model_bytes
            files.remove(str(self.folder), SKIPPED)  # of an earlier attempt
            self.publish()
        if self._lead and self.rank == 0:
            threading.Thread(target=self._plan_during_steps, daemon=True).start()

    def close(self) -> None:
        with self.lock:
            self.is_running = False

    def newest(self, step: int) -> int:
        with self.lock:
            if step > self.reached:
                self.reached, self.active_at = step, time.monotonic()
                self.policy.finish_step()
                self.policy.lag = self.active_at - self._ended_at.pop(step, self.active_at)
                if self.rank == 0 and self.is_running:
                    self._plan(step)
                elif self.rank and self._lead and not self.is_binding and self.policy.latest_seconds > _TICK:
                    self._report(_REACHED, step)
                if step == self._steps[-1]:
                    self.policy.begin_period()
            return self._steps[bisect_right(self._steps, step) - 1]

    def _plan_during_steps(self) -> None:
        while self.is_running:
            time.sleep(_TICK)
            with self.lock:
                self._plan(self.reached + 1)

    def _plan(self, step: int) -> None:
        """On rank 0, choose a checkpoint from this step on if one is due, and move the horizon."""
        if self.last_step == math.inf and ((is_stopping := self.is_stopping) or self.policy.due_in <= 0):
            # More checkpoints of peers that are ahead would displace the last one that rank 0 has too.
            has_room = len(self._steps) - bisect_right(self._steps, self.reached) < KEPT - 1
            are_peers_beyond = self._steps[-1] <= max(self._ended_at, default=-1)
            if self._steps[-1] < step or (are_peers_beyond and has_room and not is_stopping):
                self.policy.begin_period()
                if not self.has_ceased():
                    self._announce(self._next_possible(step))
            if is_stopping:
                self.last_step = self._next_announced(step) or step
        if self._mesh and self._lead and self.is_binding:
            self._move_horizon(self._mesh)

    def _next_announced(self, step: int) -> int | None:
        """Return the first announced step from this one on, preferring those that no process has missed."""
        later = self._steps[bisect_right(self._steps, step - 1) :]
        return min(later, key=lambda each: each <= self._missed, default=None)

    def _next_possible(self, step: int) -> int:
        """Return the first step from this one on of which all processes can still learn in time."""
        if self._lead and not self.is_binding:
            ahead = 0 if self.policy.latest_seconds > _NOTICE else _NOTICE * self.policy.rate
            return max(self._ended_at, default=self.reached) + 1 + int(ahead)
        return max(step, self._horizon + 1)

    def _announce(self, step: int) -> None:
        self._steps.append(step)
        self._horizon = step
        if self._mesh:
            self._mesh.send_timing(step, step)

    def _move_horizon(self, mesh: Mesh) -> None:
        policy = self.policy
        lead = policy.rate * max(self._lead, min(2 * policy.longest, policy.grace / 6))
        ahead = int(lead + policy.rate * min(policy.in_step, policy.longest))  # Peers go on during an evaluation.
        if policy.has_long_steps and policy.step_seconds > self._lead:  # Each of these steps needs its own decision.
            ahead = min(ahead, 1)
        if self.reached + ahead > self._horizon + int(min(ahead, lead) / 2) or mesh.alive != self._told:
            self._horizon, self._told = max(self._horizon, self.reached + ahead), mesh.alive
            mesh.send_timing(self._steps[-1], self._horizon)

    async def wait_for_plan(self, step: int) -> None:
        has_horizon = self.rank and self._lead and self.is_binding
        while has_horizon and self._mesh and step > self._horizon and 0 in self._mesh.alive:
            self._signal.clear()
            if step > self._horizon:
                await self._signal.wait(time.monotonic() + 1)  # Nothing signals the end of rank 0.

    def is_accepted(self, step: int, node: int) -> bool:
        mesh = self._mesh
        return not mesh or any((rank, step) in self._accepted and node in mesh.blocks[rank] for rank in mesh.alive)

    @property
    def saved(self) -> int:
        """On rank 0, the newest step that all live processes with state have saved."""
        written = [{self._first, *self._written.get(rank, ())} for rank in self._live_writers()]
        if self._needs_same_step:
            return max(self.last_complete or 0, *set.intersection(*written))
        return min(map(max, written))

    @property
    def _needs_same_step(self) -> bool:
        """False if a process lacks a step only because it was an idle worker, whose part is not needed."""
        return not self._has_server or self.last_complete is not None

    def _live_writers(self) -> set[int]:
        return self._writers & {0, *(self._mesh.alive if self._mesh else ())}

    def saves_reached(self) -> bool:
        """Return True if the last step that has ended is saved, or is being saved."""
        return self.saved >= self.reached or (self.reached in self._steps and self.reached > self._missed)

    def seconds_to_checkpoint(self) -> float:
        """Return the expected time until a later step can be saved."""
        steps = (self._next_announced(self.reached + 1) or self._next_possible(self.reached + 1)) - self.reached
        return steps * self.policy.step_seconds - self.policy.in_step

    def has_ceased(self) -> bool:
        """Return True if new default checkpoints would displace the last one that has the state of all nodes."""
        if not self.is_optional:
            return False
        return self._is_off or any(one["missing_from"] > (self._oldest() or math.inf) for one in self._absences())

    def _oldest(self) -> int | None:
        return CheckpointManager(self.folder / "checkpoint").oldest()

    def _absences(self) -> list[degraded.Absence]:
        return list((files.read(str(self.folder), degraded.FILE) or {}).get("absences", ()))

    def wants_last(self) -> bool:
        if self._wants_last is None:
            # In a degraded job, it could displace the checkpoint from which `resume` repairs the run.
            self._wants_last = self.keeps_last and self.is_running and not self._absences()
            if self._wants_last and (reason := self._refusal(self._model_bytes)):
                self._wants_last = False
                self._note_skip(reason)
        return self._wants_last

    def admits(self, step: int, size: int, copied: int, spilled: int = 0) -> bool:
        seconds = size / BYTES_PER_SECOND
        if reason := self._refusal(size, copied, spilled):
            self.skip(reason)
        elif self._has_estimate or self.is_stopping or self._wants_last or self.policy.affords_first(seconds):
            return True
        else:  # The state is much larger than the model.
            self._has_estimate = True
            self._report(_POSTPONED, math.ceil(1000 * seconds))
        return False

    def _refusal(self, size: int, copied: int = 0, spilled: int = 0) -> str:
        """Return the rule that forbids a default checkpoint, with its numbers; "" if none does. See `admits`."""
        if self._obstacle:
            return self._obstacle
        free = shutil.disk_usage(self.folder).free
        memory = max(0, (memory_limit() or math.inf) - 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
        if size > free:
            return f"it needs {size_text(size)}, and {self.folder} has only {size_text(free)} free"
        if copied > memory:
            return f"it needs another {size_text(copied)} of memory, and only {size_text(memory)} are free"
        if self.is_stopping:
            return ""
        if size > _DISK_SHARE * free:
            return f"it needs {size_text(size)}, over {_DISK_SHARE:.0%} of the free disk ({size_text(free)})"
        if 2 * spilled > free:  # The next states of these nodes must still fit.
            return f"it keeps {size_text(spilled)} of states, over half of the free disk ({size_text(free)})"
        if copied > _MEMORY_SHARE * memory:
            return f"it needs another {size_text(copied)} of memory, over {_MEMORY_SHARE:.0%} of what is free"
        # After an earlier checkpoint, the last one adds little, and takes its place.
        if self._wants_last and not (self._oldest() or self.policy.affords_last(size / BYTES_PER_SECOND)):
            return f"writing its {size_text(size)} would take over {SHARE:.0%} of the job's time"
        return ""

    def skip(self, reason: str) -> None:
        self._note_skip(reason)
        self._report(_SKIPPED)

    def _note_skip(self, reason: str) -> None:
        with suppress(OSError):
            files.write(str(self.folder / SKIPPED), {"reason": reason})

    @contextmanager
    def writing(self, step: int) -> Iterator[None]:
        began, self._has_estimate = time.monotonic(), True
        self.busy.add(self.rank)
        self._report(_WRITING)
        self._pulse.phase("write", is_over=False)
        try:
            yield
        finally:
            self._pulse.phase("write", is_over=True)
            self.active_at = time.monotonic()
            self.busy.discard(self.rank)
        files.remove(str(self.folder), SKIPPED)
        self._report(step, math.ceil(1000 * (time.monotonic() - began)))

    def _report(self, kind: int, value: int = 0) -> None:
        if self.rank and self._mesh:
            self._mesh.send_timing(kind, value)
        else:
            self._received(0, kind, value)

    def _received(self, rank: int, kind: int, value: int) -> None:
        with self.lock:
            if self.rank == 0:
                self._take_report(rank, kind, value)
            elif kind == _SUCCEEDED:
                self.is_obsolete, self.keeps_last = True, bool(value)
            elif kind == _KEEP:
                self.last_complete = value
            else:
                self._take_announcement(kind, horizon=value)

    def _take_announcement(self, step: int, horizon: int) -> None:
        answer = _PASSED, self.reached
        if step > max(self.reached, self._steps[-1]):
            self._steps.append(step)
            answer = _ACCEPTED, step
        if self._lead and not self.is_binding:
            self._report(*answer)
        self._horizon = horizon
        self._signal.set()

    def _take_report(self, rank: int, kind: int, value: int) -> None:
        """On rank 0, handle a message about a checkpoint. A step comes with the milliseconds of its write."""
        if kind == _WRITING:
            return self.busy.add(rank)
        if kind == _ACCEPTED:
            return self._accepted.add((rank, value))
        if kind == _REACHED:
            if value > self.reached:
                self._ended_at.setdefault(value, time.monotonic())
            return None
        if kind == _PASSED:
            may_retry = self.is_optional or self._missed < 0  # A third try would displace the interval's checkpoints.
            if value >= self._steps[-1] and may_retry:
                self._missed = self._steps.pop() if self._steps[-1] > self.reached else self._steps[-1]
                self._announce(max(value, self.reached) + 1 + int(_NOTICE * self.policy.rate))
                self.last_step = max(self.last_step, self._steps[-1])
            return None
        if kind == _SKIPPED:
            self._missed, self._is_off = self._steps[-1], self.is_stopping
            self._keep(self.saved)
        elif kind == _POSTPONED:
            self._missed, self.last_step = self._steps[-1], math.inf
            self.policy.add_write(rank, value / 1000)
        else:
            self._written.setdefault(rank, deque(maxlen=KEPT)).append(kind)
            if self.last_complete is not None and self.saved > self._missed:
                self._keep(None)
            self.policy.add_write(rank, value / 1000)
        self.active_at = time.monotonic()
        self.busy.discard(rank)
        self.publish()
        self.on_report()

    def _keep(self, step: int | None) -> None:
        self.last_complete = step
        if self._mesh:
            self._mesh.send_timing(_KEEP, step or 0)

    def publish(self, news: CheckpointPlan | None = None) -> None:
        """On rank 0, write what `status` and `stop` say about checkpoints."""
        if self.rank or not self.is_running:
            return
        with self.lock, suppress(OSError):
            plan = self._published
            plan.update(news or {})
            plan["writers"], plan["same_step"] = sorted(self._live_writers()), self._needs_same_step
            if math.isfinite(self.policy.due_in):
                plan["due"] = time.time() + self.policy.due_in
            if self.is_optional:
                plan["oldest"] = self._oldest()
            files.write(str(self.folder / CHECKPOINT_PLAN), plan, sync=False)

    def succeed(self) -> None:
        """On rank 0 after the last step, release the checkpoints of all processes unless `resume` may need them."""
        self.is_obsolete = not (self.is_stopping or self._absences())
        is_resumed_at_end = 0 < self._first == self.reached and self.wants_last()
        self.is_running &= self.is_stopping
        self.keeps_last = is_resumed_at_end or (self.wants_last() and self.reached in self._written.get(0, ()))
        if self.is_obsolete and self._mesh:
            self._mesh.send_timing(_SUCCEEDED, int(self.keeps_last))
