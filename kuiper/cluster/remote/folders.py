"""Folders of processes: who has one in hand, and whether anything of a run is alive.

A folder is <runs>/<job name>/<run id>/<process>. agent.json in it says: run_id, process, argv, env, cwd,
setup_commands, choose_python (whether those may put another interpreter in the place of argv's first word),
duration (seconds or null), grace (seconds), retry (restarts of a process that failed), final_codes (exit codes
that make a restart pointless), secrets (their names), log_bytes, log_keep, series (of one of several runs of
a submit: file and position, see series.py; the process is started when fewer runs before it than may be at once
are alive on this host, however they ended), warm (a module: the process may be forked from one that has imported
it, see warm.py), listen (of a process that others connect to: address, host, and ports, "first-last" or null),
server (endpoint.json of the server on another host: `start` tries whether it can be reached, if it is there; and
that server is told when the process has failed for good: argv is run once more, with "ended" as its last word),
join_timeout (seconds for which a task of a batch scheduler waits for the agent of the server).
Values of secrets, if any, are in secrets.json, which is deleted once read.
agent.lock names the process that has the folder in hand: the agent of the process, or before its turn the
queue. The agent writes proc.json, heartbeat, log and exit.json.
Machines may share the folders. A process of another one cannot be seen from here: it is taken to be alive until
its exit.json is there, and the file `stop` reaches its agent.
"""

from __future__ import annotations

import fcntl
import json
import os
import time
from collections.abc import Container
from typing import IO, Any

from .files import RESERVED, persist, read, reserve
from .processes import alive, boot_id, elsewhere, myself, same

FORGOTTEN = 86400.0  # seconds without a heartbeat of a process on another machine
ROOM_FOR = "exit.json", "error.json"
LOCK_BYTES = 512
POLL = 0.01


def plan_of(folder: str) -> dict[str, Any]:
    """Return what agent.json says.

    Raises:
        OSError: it is missing or not JSON.
    """
    plan = read(os.path.join(folder, "agent.json"))
    if plan is None:
        raise OSError("cannot read %s/agent.json: it is missing or not JSON" % folder)
    return plan


class Taken(Exception):
    """Somebody has the folder in hand, or its process has ended."""


def claim(folder: str, queue: dict[str, Any] | None = None) -> IO[str]:
    """Lock a folder that nobody has in hand.

    Args:
        queue: the identity that may have it in hand all the same, as it hands it over.

    Returns:
        agent.lock, open; `sign` it. The lock is held until it is closed.

    Raises:
        Taken: the message says why.
        OSError: agent.lock cannot be opened.
    """
    lock = open(os.path.join(folder, "agent.lock"), "a+")
    locked = is_locked(lock)
    while not locked and queue and same(in_hand(folder), queue):  # by one who asks whether it may have the folder
        time.sleep(POLL)
        locked = is_locked(lock)
    holder = in_hand(folder)
    if not locked or (holder and not same(holder, queue)):
        lock.close()
        raise Taken("already supervised")
    if os.path.exists(os.path.join(folder, "exit.json")):
        lock.close()
        raise Taken("already ended")
    return lock


def is_locked(lock: IO[str]) -> bool:
    """Lock a file unless another process has it locked; return whether it is ours."""
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:  # a file system without locks: what is written in it has to do
        pass
    return True


def in_hand(folder: str) -> dict[str, Any] | None:
    """Return the agent, or the queue, that has a folder in hand and lives on this machine."""
    holder = read(os.path.join(folder, "agent.lock"))
    return holder if alive(holder) else None


def sign(lock: IO[str], **more: Any) -> None:
    """Write into agent.lock that this process has the folder in hand, in one piece: others read it meanwhile."""
    text = json.dumps(dict(myself(), **more)).ljust(LOCK_BYTES).encode()
    with open(lock.name, "r+b", buffering=0) as file:
        file.write(text)
        file.truncate(len(text))


def make_room(folder: str) -> None:
    """Reserve room for exit.json and for the process's error.json: a disk may fill up."""
    for name in ROOM_FOR:
        path = os.path.join(folder, name)
        if not os.path.exists(RESERVED % path):
            reserve(path)


def write_end(
    folder: str,
    reason: str,
    code: int | None = None,
    error: str | None = None,
    attempts: int = 0,
    started: float | None = None,
    tries: int = 60,
) -> None:
    """Write exit.json: how a process has ended for good.

    Args:
        code: its exit code, or minus the signal that ended it.
        attempts: how often it was started; the end of one that never was is not worth a wait for the disk.
    """
    signalled = -code if code is not None and code < 0 else None
    persist(os.path.join(folder, "exit.json"), {
        "code": code if signalled is None else None, "signal": signalled,
        "reason": reason, "first_error": None if reason in ("finished", "stopped") else error,
        "attempts": attempts, "started": started, "ended": time.time(), "boot_id": boot_id(),
    }, tries, sync=attempts > 0)  # fmt: skip
    for name in ROOM_FOR:
        path = RESERVED % os.path.join(folder, name)
        if os.path.exists(path):
            os.unlink(path)


def away(folder: str) -> str | None:
    """Return the other machine's name that a process's agent is at work on, None if it has ended or is this one's."""
    if os.path.exists(os.path.join(folder, "exit.json")):
        return None
    beat = (read(os.path.join(folder, "heartbeat")) or {}).get("time")
    if beat is not None and time.time() - beat > FORGOTTEN:
        return None
    return elsewhere(read(os.path.join(folder, "agent.lock")))


def is_alive(run_dir: str) -> bool:
    """Return whether a process of a run, or its agent, or the queue in which it waits, lives on this host."""
    try:
        folders = [os.path.join(run_dir, name) for name in os.listdir(run_dir)]
    except OSError:
        return False
    return any(in_hand(folder) or alive(read(os.path.join(folder, "proc.json"))) for folder in folders)


class Series:
    """The runs of one submit; without its file, which went with the first run, nothing is known to come before.

    Args:
        path: of series.json.

    Attributes:
        begun: run directories by position, of the runs that are alive and do not wait.
    """

    def __init__(self, path: str) -> None:
        found = read(path) or {}
        self.runs: list[str] = found.get("runs") or []
        self.at_once = int(found.get("at_once") or 1)
        self.begun: dict[int, str] = {}

    def look(self, waiting: Container[int]) -> None:
        """Look for runs that others have started, at every position but those that wait."""
        each = enumerate(self.runs)
        self.begun = {position: run for position, run in each if run and position not in waiting and is_alive(run)}

    def has_room(self, position: int) -> bool:
        """Return whether a run may start: fewer than `at_once` of those before it are alive."""
        self.begun = {one: run_dir for one, run_dir in self.begun.items() if is_alive(run_dir)}
        return sum(one < position for one in self.begun) < self.at_once


def run_before(plan: dict[str, Any], known: dict[str, tuple[int, str] | None]) -> str | None:
    """Return the first run of a process's series that is alive, None if that is its own or a later one.

    Args:
        plan: what agent.json says.
        known: the first living run of each series by its file, which is added to.
    """
    order = plan.get("series")
    if not order:
        return None
    path = order["file"]
    if path not in known:
        runs = enumerate(Series(path).runs)
        known[path] = next(((position, run_dir) for position, run_dir in runs if run_dir and is_alive(run_dir)), None)
    first = known[path]
    return first[1] if first and first[0] < order["position"] else None
