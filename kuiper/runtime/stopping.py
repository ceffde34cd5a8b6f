"""The time between SIGTERM and the end of a process, in which the job saves the steps that it has finished.

Rank 0 decides whether to wait for a checkpoint, and the other processes follow it. With `recover`, a signal to any
process stops the job. Otherwise, it ends only the process that gets it.
"""

import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from kuiper._base.termination import TerminationRequest
from kuiper.agent import files
from kuiper.agent.grace import STOPPING, grace_of
from kuiper.link.transport.attendance import LEFT
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.runtime.checkpoint_timer import CheckpointTimer

PATIENCE = 3.0
"""Seconds for which a stop waits in any case, if a step may end that soon."""
_OVERDUE = 3
"""A stop gives up on a step that has taken so many times as long as any before it."""
_DEFAULT_PERIODS = 3
"""The default grace periods for which `stop` waits rather than lose finished steps."""
_LONGEST_WRITE = 600.0
"""Seconds beyond the default grace period for which rank 0 waits for the write of another process."""
_EXIT_SECONDS, _POLL = 2.0, 0.05
_STOP = -1
"""Sent in place of a step by `Mesh.send_timing`, by a process that has been asked to end."""


class Stopping:
    """Lets a process train on until its last checkpoint is written or out of reach, and then raises SIGTERM again.

    Args:
        unit: "step" or "round".
        save_model: writes the newest model. Any thread may call it.
    """

    def __init__(self, timer: CheckpointTimer, unit: str, save_model: Callable[[], None]) -> None:
        self._timer, self._unit, self._save_model = timer, unit, save_model
        timer.on_report = self._end_if_saved
        self._mesh: Mesh | None = None
        self._began: float | None = None
        self._follows = self._has_lost_peer = False
        self._request = TerminationRequest()

    def attach(self, mesh: Mesh) -> None:
        """Exchange messages over a mesh, to which the timer is attached already."""
        self._mesh = mesh
        self._on_other_timing, mesh.on_timing = mesh.on_timing, self._received
        self._on_other_end, mesh.on_end = mesh.on_end, self._peer_ended

    def begin(self) -> bool:
        """Handle SIGTERM. Return False if the process should end now."""
        self._request.withdraw()
        if not self._timer.is_running:
            return False
        if self._began is None:  # The rest needs a thread, because the signal may have interrupted a message.
            self._began, self._timer.is_stopping = time.monotonic(), True
            threading.Thread(target=self._wait, args=(self._began,), daemon=True).start()
        return True

    def _wait(self, began: float) -> None:
        timer, mesh = self._timer, self._mesh
        if mesh:
            mesh.is_stopping = True
            if timer.rank == 0 or timer.is_binding:
                mesh.send_timing(_STOP, 0)
        is_hopeless = timer.rank == 0 and not self._decide()
        while timer.is_running:
            grace, is_firm = self._time_allowed()
            if timer.rank not in timer.busy:  # The agent watches the progress of a write itself.
                self._report_progress()
                if is_hopeless or self._has_lost_peer or not self._is_worth_waiting(began, grace):
                    break
            if is_firm and timer.rank == 0 and time.monotonic() > began + grace:
                timer.publish({"unsaved": "the grace period was over; `stop --grace` allows more time"})
                break
            time.sleep(_POLL)
        self.end()

    def _time_allowed(self) -> tuple[float, bool]:
        """Return the seconds for reaching a checkpoint, and True if they include its write."""
        grace, is_firm = grace_of(str(self._timer.folder))
        if not is_firm:
            return grace * (_DEFAULT_PERIODS if self._is_from_stop() else 1), False
        with self._timer.lock:
            reserve = min(grace / 2, _EXIT_SECONDS + self._timer.policy.cost)  # for the model and the trackers
        return grace - reserve, True

    def _is_from_stop(self) -> bool:
        """Return False if a time limit, a scheduler or a shutdown has sent the signal."""
        return "grace" in (files.read(str(self._timer.folder), "stop") or {})

    def _decide(self) -> bool:
        """On rank 0, choose what to wait for. Return False if no checkpoint can be reached."""
        timer = self._timer
        allowed, is_firm = self._time_allowed()
        with timer.lock:
            seconds = timer.seconds_to_checkpoint()
            if seconds > PATIENCE and timer.saves_reached():
                timer.last_step = timer.reached
                timer.publish({"waits": f"its checkpoint and model of {self._unit} {timer.reached}"})
                return timer.saved < timer.reached
            if timer.has_ceased():
                return False
            if seconds > allowed:
                timer.publish({"unsaved": f"the next checkpoint was {seconds:.0f} s away; `stop --grace` can wait"})
                return False
            timer.publish({"waits": f"its {self._unit} to end, in about {max(seconds, 1):.0f} s, and for a checkpoint"})
        # A scheduler or a shutdown may leave less time than the grace period, and a busy disk may outlast a firm one.
        if (is_firm or not self._is_from_stop()) and max(seconds, timer.policy.latest_seconds) > PATIENCE:
            self._save_model()
        return True

    def _is_worth_waiting(self, began: float, grace: float) -> bool:
        timer, now = self._timer, time.monotonic()
        if timer.rank and self._mesh:
            return 0 in self._mesh.alive and (self._follows or now < began + PATIENCE + 1)
        with timer.lock:
            if self._mesh and timer.busy & self._mesh.alive:
                return now < began + grace + _LONGEST_WRITE
            deadline = max(began, timer.active_at) + PATIENCE
            if timer.saved < timer.reached:
                deadline = max(deadline, timer.active_at + _OVERDUE * timer.policy.longest)
            # Workers write a step when they get the next request, which is as large as the model.
            extra = PATIENCE + 2 * timer.policy.cost if timer.reached >= timer.last_step else 0.0
            if now > began + grace + extra:
                timer.publish({"unsaved": f"no checkpoint came within {grace:.0f} s; `stop --grace` allows more time"})
                return False
            if now > deadline:
                timer.publish({"unsaved": f"the {self._unit} in progress took much longer than those before it"})
            return now <= deadline

    def _report_progress(self) -> None:
        with suppress(OSError):
            (self._timer.folder / STOPPING).touch()

    def _end_if_saved(self) -> None:
        timer = self._timer
        if timer.last_step < math.inf and (timer.saved >= timer.last_step or timer.has_ceased()):
            self.end()

    def _received(self, rank: int, kind: int, value: int) -> None:
        if kind == _STOP and self._mesh:
            self._mesh.is_stopping = True
            if rank == 0:
                self._follows = self._timer.is_stopping = True
            elif self._began is None and self._timer.is_binding:
                self._mesh.send_timing(_STOP, 0)  # The main thread may be slow to handle the signal.
                self._request.send()
        elif self._on_other_timing:
            self._on_other_timing(rank, kind, value)

    def _peer_ended(self, name: str, reason: str) -> None:
        is_expected = self._began is not None and reason != LEFT
        if self._timer.rank or not is_expected:
            self._on_other_end(name, reason)
        if is_expected:
            self._timer.publish({"unsaved": f"{name} ended before the last checkpoint"})
            self._has_lost_peer = True
            threading.Event().wait()  # The role must not record a loss and take another step.

    def end(self) -> None:
        """If the process was asked to end, give up waiting and let the handler of SIGTERM end it."""
        with self._timer.lock:  # No signal may follow `close`: the caller of an in-process job lives on.
            if self._began is not None and self._timer.is_running:
                self._timer.close()
                self._report_progress()
                self._request.send()

    def close(self) -> None:
        """Close the timer, and send no more signals."""
        self._timer.close()
        self._request.withdraw()
