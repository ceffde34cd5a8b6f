"""The folder of a process, RUNS/JOB/RUN_ID/PROCESS: its order, its owner, its end, and the series of its run.

The submitter writes agent.json. agent.lock names the owner of the folder: the queue while the process waits, then its
agent. The agent writes proc.json, heartbeat, log and exit.json.

Machines may share the folders. A process on another machine counts as alive until its exit.json exists, and the file
`stop` reaches its agent.
"""

from __future__ import annotations

import fcntl
import json
import os
import time
from collections.abc import Container
from contextlib import suppress
from typing import IO

from .files import RESERVED, has, persist, read, remove, reserve, write
from .grace import remove_unfinished
from .processes import alive, boot_id, elsewhere, myself, same
from .protocol import (
    ENDED,
    FAILED,
    PROCESS_MARKER,
    REQUEUES,
    RUN_MARKER,
    SUPERVISED,
    WAITING,
    Exit,
    Handover,
    Identity,
    Order,
    Reply,
    StartError,
)

FORGOTTEN = 86400.0
"""Seconds without a heartbeat after which a process on another machine counts as dead."""
WRITTEN_LAST = "exit.json", "error.json"
LOCK_BYTES = 512
POLL = 0.01


class Taken(Exception):
    """The folder has an owner (`SUPERVISED`), or its process has ended (`ENDED`)."""


def read_order(folder: str) -> Order:
    """Read agent.json, or raise StartError."""
    order: Order | None = read(folder, "agent.json")
    if order is None:
        raise StartError("cannot read %s/agent.json: it is missing or not JSON" % folder)
    return order


def markers_of(order: Order) -> dict[str, str]:
    """Return the variables that mark a process, its agent and its descendants."""
    return {RUN_MARKER: order["run_id"], PROCESS_MARKER: order["process"]}


def runs_folder(folder: str) -> str:
    """Return the folder of the study that a process belongs to, or else that of all single jobs."""
    return os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(folder))))


def owner(folder: str) -> Identity | None:
    """Return the agent or the queue that owns a folder, if it is alive on this machine."""
    who: Identity | None = read(folder, "agent.lock")
    return who if alive(who) else None


def claim(folder: str, queue: Identity | None = None) -> IO[str]:
    """Lock a folder and return the open agent.lock; closing it releases the lock. Call `sign` next.

    Args:
        queue: the owner that hands the folder over.

    Raises:
        Taken: another process owns the folder, or its process has ended.
    """
    lock = open(os.path.join(folder, "agent.lock"), "a+")
    locked = _try_lock(lock)
    while not locked and same(owner(folder), queue):  # a second `start` holds the lock for a moment
        time.sleep(POLL)
        locked = _try_lock(lock)
    current = owner(folder)
    owned = not locked or (current and not same(current, queue))
    if owned or has(folder, "exit.json"):
        lock.close()
        raise Taken(SUPERVISED if owned else ENDED)
    return lock


def _try_lock(lock: IO[str]) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:  # on a file system without locks, the content of agent.lock has to suffice
        return not isinstance(error, BlockingIOError)
    return True


def sign(lock: IO[str], **more: bool) -> None:
    """Record this process as the owner. It takes one write of a fixed size, because others read the file meanwhile."""
    who = myself()
    if os.environ.get("SLURMD_NODENAME"):
        who["slurm_node"] = os.environ["SLURMD_NODENAME"]
    text = json.dumps({**who, **more}).ljust(LOCK_BYTES).encode()
    with open(lock.name, "r+b", buffering=0) as file:
        file.write(text)
        file.truncate(len(text))


def take_resources(folder: str, order: Order) -> Handover:
    """Read and delete the secrets of a process, and bind its port.

    The port stays bound while the process waits or restarts, so its address never changes.

    Raises:
        StartError: none of its ports is free.
    """
    secrets = read(folder, "secrets.json") or {}
    if REQUEUES not in os.environ:  # else the next start needs them, and `write_end` deletes them
        remove(folder, "secrets.json")
    wanted, listener = order.get("listen"), None
    if wanted:
        from .ports import listen  # socket is slow to import, and workers do not listen

        listener = listen(wanted["address"], wanted["ports"]).detach()
    return {"secrets": secrets, "listener": listener}


def refusal(folder: str, error: Taken | OSError) -> Reply:
    """Return the reply for an error while taking over a folder."""
    if isinstance(error, Taken):
        return Reply(str(error))
    if isinstance(error, StartError):
        return Reply(str(error), error.code)
    return Reply("cannot write in %s: %s" % (folder, error.strerror), FAILED)


def show_waiting(folder: str, reason: str, again: bool = False) -> None:
    """Record for `status` why a process waits: for its first attempt, or to run `again`."""
    with suppress(OSError):  # A full disk must not end the wait.
        write(os.path.join(folder, WAITING), {"reason": reason, "again": again}, sync=False)


def reserve_space(folder: str) -> None:
    """Reserve disk space for exit.json and error.json, in case the disk fills up."""
    for name in WRITTEN_LAST:
        reserve(os.path.join(folder, name))


def write_end(
    folder: str,
    reason: str,
    code: int | None = None,
    error: str | None = None,
    attempts: int = 0,
    started: float | None = None,
    tries: int = 60,
    cause: str | None = None,
    died_of: str = "",
) -> None:
    """Write exit.json, and release the reserved space.

    Args:
        code: the exit code of the process, or minus the signal that ended it.
        attempts: how often it was started. The file is synced only if it ever was.
        cause: of an end that the agent has brought about.
        died_of: see `Exit`.
    """
    signalled = -code if code is not None and code < 0 else None
    end: Exit = {
        "code": code if signalled is None else None, "signal": signalled,
        "reason": reason, "first_error": None if reason in ("finished", "stopped") else error,
        "attempts": attempts, "started": started, "ended": time.time(), "boot_id": boot_id(),
    }  # fmt: skip
    if died_of:
        end["died_of"] = died_of
    if reason == "duration":
        end["error_cause"] = cause or "time_limit"
    elif reason == "failed" and signalled is None:
        report = read(folder, "error.json") or {"cause": "error"}
        if "cause" in report:
            end["error_cause"], end["peers"] = report["cause"], report.get("peers", [])
    if (model := read(folder, "model.json") or {}).get("step"):
        end["model_step"] = model["step"]
        end["model_identity"] = model.get("checksum") or model.get("scores")
    remove_unfinished(folder)
    persist(os.path.join(folder, "exit.json"), end, tries, sync=attempts > 0)
    for name in WRITTEN_LAST:
        remove(folder, RESERVED % name)
    remove(folder, "secrets.json")


def other_machine(folder: str) -> str | None:
    """Return the name of the machine on which a process still runs, if that is not this one."""
    if has(folder, "exit.json"):
        return None
    beat = (read(folder, "heartbeat") or {}).get("time")
    if beat is not None and time.time() - beat > FORGOTTEN:
        return None
    return elsewhere(read(folder, "agent.lock"))


def is_alive(run_dir: str, since: float = float("inf")) -> bool:
    """Tell if any process of a run is alive or queued on this host, and was not queued again after `since`."""
    try:
        folders = [os.path.join(run_dir, name) for name in os.listdir(run_dir)]
    except OSError:
        return False
    for folder in folders:
        if owner(folder) or alive(read(folder, "proc.json")):
            return ((read(folder, "agent.json") or {}).get("series") or {}).get("since", 0) <= since
    return False


class Series:
    """The runs of one submit on this host, of which `at_once` may be alive at a time.

    series.json is in the directory of the first run. If that was removed, no run is known to come before another.
    A run that was resumed waits behind the others, so it no longer counts in its earlier series.

    Args:
        path: the path of series.json.
        waiting: the positions of the runs that this queue has not started.
    """

    def __init__(self, path: str, waiting: Container[int] = ()) -> None:
        found = read(path) or {}
        self.at_once = int(found.get("at_once") or 1)
        self.since = found.get("since", 0)
        runs = enumerate(found.get("runs") or [])
        self.started: dict[int, str] = {position: run for position, run in runs if run and position not in waiting}

    def has_room(self, position: int) -> bool:
        """Tell if fewer than `at_once` of the runs before a position are alive."""
        self.started = {one: run for one, run in self.started.items() if is_alive(run, self.since)}
        return sum(one < position for one in self.started) < self.at_once

    def first_alive(self) -> tuple[int, str] | None:
        """Return the position and the directory of the first run that is alive."""
        return next(((position, run) for position, run in self.started.items() if is_alive(run, self.since)), None)
