"""An allocation of a packed study: a Slurm job in which the queue of a host runs simulations until none waits.

The allocations of a study share a folder of tickets. The ticket of a waiting run is named RUN_ID and holds the folder
of its process. An allocation takes it by renaming it to RUN_ID@JOB_ID, which only one can do, and removes it when the
run has ended.

An allocation creates closed@JOB_ID before it looks for tickets for the last time, and a submitter looks for that file
after it has added tickets. So either the allocation finds the tickets, or the submitter replaces the allocation.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from contextlib import suppress
from typing import NamedTuple

from .files import has, read, remove, say, write, write_bytes
from .folders import Taken, owner, write_end
from .look import progress_of, requested_checkpoint
from .protocol import CLOSED, REQUEUES, RESUME_CHECK, TICKETS
from .queue import Entry, Queue
from .slurm import (
    REQUEUE,
    RESUME,
    ask,
    continues,
    note_interruption,
    preempted,
    renew,
    requeue,
    take_over,
    time_limit_text,
)
from .task import OUTLIVED, end_unsupervised, interrupted


class Started(NamedTuple):
    """A run in this allocation.

    Attributes:
        checkpoint: the step of its newest checkpoint at its start.
        is_first: True if it started with the allocation, so that no other allocation can give it more time.
    """

    entry: Entry
    checkpoint: int | None
    is_first: bool


class Allocation(Queue):
    """A queue that takes its entries from the tickets of a study, `at_once` at a time.

    Attributes:
        running: by run id.
        signals: those that have arrived. USR1 announces the time limit, and at some sites preemption.
        recovers: True if the runs also continue after preemption or a lost node; see slurm.py.
    """

    def __init__(self, folder: str, at_once: int) -> None:
        self.unused = socket.socketpair()  # it serves no requests
        super().__init__(self.unused[0])
        self.tickets, self.at_once, self.job = os.path.join(folder, TICKETS), at_once, os.environ["SLURM_JOB_ID"]
        self.env, self.served = dict(os.environ), True
        self.running: dict[str, Started] = {}
        self.signals: set[int] = set()
        self.is_open = self.is_new = True
        self.recovers, self.restarts = REQUEUES in os.environ, int(os.environ.get("SLURM_RESTART_COUNT") or 0)
        self.may_requeue = self.recovers

    def recover(self) -> None:
        """Return the tickets that an earlier start of this job still held when it was killed, or remove them."""
        for run_id, _, job in (name.partition("@") for name in os.listdir(self.tickets)):
            if job == self.job:
                folder = (read(self._ticket(run_id)) or {}).get("folder", "")
                if self.recovers and has(folder) and take_over([folder], job):
                    self._put_back(run_id, folder, None)
                remove(self._ticket(run_id))

    def _has_work(self) -> bool:
        return self.is_open

    def _start_due(self) -> None:
        for run_id, run in list(self.running.items()):
            if not owner(run.entry.folder):
                self._release(run_id)
        if self.signals & {signal.SIGTERM, signal.SIGUSR1}:
            at_limit = signal.SIGTERM not in self.signals
            ask([run.entry.folder for run in self.running.values()], {"again": at_limit or self.recovers})
            if self.may_requeue and not at_limit:  # now, because Slurm may kill the script before its runs end
                self.may_requeue = False
                continues(self.tickets, self.job, self.restarts)
            self.is_open = bool(self.running) or (at_limit and not self.untaken() and not self._close())
        else:
            for run_id in self.untaken() if len(self.running) < self.at_once else ():
                self._take(run_id)
                if len(self.running) == self.at_once:
                    break
            self.is_open, self.is_new = bool(self.running) or not self._close(), False
        super()._start_due()

    def untaken(self) -> list[str]:
        """Return the ids of the waiting runs, oldest first."""
        return sorted(name for name in os.listdir(self.tickets) if "@" not in name and not name.startswith("."))

    def _ticket(self, name: str) -> str:
        return os.path.join(self.tickets, "%s@%s" % (name, self.job))

    def _take(self, run_id: str) -> None:
        """Start a run, unless another allocation was faster or it has been stopped."""
        try:
            os.rename(os.path.join(self.tickets, run_id), self._ticket(run_id))
            entry = Entry(read(self._ticket(run_id))["folder"], self.env)
        except (Taken, OSError) as error:
            if has(self._ticket(run_id)):
                say("%s is not started: %s" % (run_id, error))
                remove(self._ticket(run_id))
            return
        self.running[run_id] = Started(entry, progress_of(entry.folder), self.is_new)
        self._start(entry)

    def _release(self, run_id: str) -> None:
        """Remove the ticket of a run whose agent has ended, or return it if the run is to continue."""
        run = self.running.pop(run_id)
        folder = run.entry.folder
        if os.path.isdir(folder) and not has(folder, "exit.json"):
            end_unsupervised(folder, signal.SIGTERM in self.signals)
        if interrupted(folder) and not has(folder, "exit.json"):
            checkpoint = _usable_checkpoint(folder) or run.checkpoint
            had_all_the_time = run.is_first and signal.SIGUSR1 in self.signals
            if checkpoint != run.checkpoint or not had_all_the_time or preempted(self.job):
                cause = "time limit" if signal.SIGUSR1 in self.signals else REQUEUE
                note_interruption(folder, self.job, self.restarts, "preemption" if preempted(self.job) else cause)
                return self._put_back(run_id, folder, run.entry.handover["secrets"])
            write_end(folder, "duration", error=time_limit_text(folder, run.checkpoint or 0), attempts=1)
        end = read(folder, "exit.json")
        if self.signals and end and end["reason"] == "stopped" and preempted(self.job):
            with suppress(OSError):  # a full disk
                write(os.path.join(folder, "exit.json"), dict(end, cause="ended by Slurm: preemption"))
        remove(self._ticket(run_id))

    def _put_back(self, run_id: str, folder: str, secrets: dict[str, str] | None) -> None:
        """Let a run wait again. It begins again, unless it has a usable checkpoint or has been resumed before."""
        was_resumed = RESUME in read(folder, "agent.json")["argv"]
        checkpoint = progress_of(folder) if was_resumed else _usable_checkpoint(folder)
        if checkpoint is None and progress_of(folder) is not None:
            say("%s starts from the beginning: %s; `recover: true` would continue it" % (run_id, _doubt(folder)))
        renew([folder], {folder: secrets}, resume=checkpoint is not None)
        os.rename(self._ticket(run_id), os.path.join(self.tickets, run_id))

    def _close(self) -> bool:
        """Announce the end of this allocation. Return False, and withdraw that, if a run waits after all."""
        write_bytes(self._ticket(CLOSED), b"")
        if self.untaken():
            remove(self._ticket(CLOSED))
            return False
        if all(name.startswith(CLOSED) for name in os.listdir(self.tickets)):  # no run can come back either
            same = ["--user=%d" % os.getuid(), "--name=" + os.environ["SLURM_JOB_NAME"]]
            subprocess.call(["scancel", "--state=PENDING", *same])
        return True


def _usable_checkpoint(folder: str) -> int | None:
    """Return the step from which a run continues without its user, as in a study that is submitted again."""
    return requested_checkpoint(folder) if _doubt(folder) else progress_of(folder)


def _doubt(folder: str) -> str:
    """Return why a run's checkpoints may lack state of the user's code. A run without such code has no verdict."""
    if not has(folder, RESUME_CHECK):
        return ""
    return str((read(folder, RESUME_CHECK) or {}).get("doubt", "your code has not been checked"))


def pack_command(words: list[str]) -> int:
    """Run `pack FOLDER AT_ONCE`, the script of an allocation. It is requeued if runs wait at its time limit."""
    allocation = Allocation(words[0], int(words[1]))
    for number in (signal.SIGTERM, *OUTLIVED):
        signal.signal(number, lambda number, _: allocation.signals.add(number))
    if allocation.restarts and not allocation.recovers:
        subprocess.call(["scontrol", "update", "JobId=" + allocation.job, "Requeue=0"])
    with suppress(FileNotFoundError):  # `clean` has removed the study
        allocation.recover()
        allocation.run()
        if signal.SIGTERM not in allocation.signals and not has(allocation._ticket(CLOSED)):
            return requeue(allocation.job, allocation.signals)
    return 0
