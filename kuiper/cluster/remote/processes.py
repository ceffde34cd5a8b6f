"""Identity of a process: (boot id, pid, start time), which survives the reuse of a pid."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Container, Iterator, Mapping
from functools import lru_cache
from typing import Any

from .protocol import PROCESS_MARKER, RUN_MARKER
from .system import HAS_PROC, process_table


@lru_cache(maxsize=None)  # no process outlives a boot
def boot_id() -> str:
    """Return the id of this boot of the machine."""
    if not HAS_PROC:
        return process_table().boot_id()
    with open("/proc/sys/kernel/random/boot_id") as file:
        return file.read().strip()


def stat(pid: int) -> tuple[str, int, int] | None:
    """Return (state letter, parent's pid, start time in clock ticks since boot), or None without such a process."""
    if not HAS_PROC:
        return process_table().stat(pid)
    try:
        with open("/proc/%d/stat" % pid, "rb") as file:
            fields = file.read().rpartition(b")")[2].split()
    except OSError:
        return None
    return fields[0].decode(), int(fields[1]), int(fields[19])


def identity(pid: int) -> dict[str, Any] | None:
    """Return {boot_id, pid, start_time} of a process that lives, or None."""
    found = stat(pid)
    if found is None or found[0] in "ZX":
        return None
    return {"boot_id": boot_id(), "pid": pid, "start_time": found[2]}


def same(one: Mapping[str, Any] | None, other: Mapping[str, Any] | None) -> bool:
    """Return whether both are the same process."""
    if not one or not other:
        return False
    return all(one[key] == other[key] for key in ("boot_id", "pid", "start_time"))


def alive(who: Mapping[str, Any] | None) -> bool:
    """Return whether exactly that process lives: same boot, same pid, same start time, not a zombie."""
    return same(identity(who["pid"]), who) if who else False


def suspended(pid: int) -> bool:
    """Return whether a signal such as STOP has suspended a process."""
    found = stat(pid)
    return found is not None and found[0] == "T"


def machine() -> dict[str, str]:
    """Return {node, machine_id} of this machine, which outlast its boots; machine_id is "" where there is none."""
    try:
        with open("/etc/machine-id") as file:
            number = file.read().strip()
    except OSError:
        number = "" if HAS_PROC else process_table().machine_id()
    return {"node": os.uname().nodename, "machine_id": number}


def myself() -> dict[str, Any]:
    """Return the identity of this process and its machine."""
    return dict(identity(os.getpid()) or {}, **machine())


def elsewhere(who: Mapping[str, Any] | None) -> str | None:
    """Return the other machine's name that a recorded process belongs to; None if it is this one's or unknown."""
    here = machine()
    if not who or "node" not in who or who["boot_id"] == boot_id() or who["node"] == here["node"]:
        return None
    renamed = here["machine_id"] and who.get("machine_id") == here["machine_id"]
    return None if renamed else str(who["node"])


def send(who: Mapping[str, Any], number: int) -> bool:
    """Signal exactly that process; False when it is gone. Another one that got its pid is left alone."""
    try:
        if not hasattr(os, "pidfd_open"):  # before Python 3.9, and on macOS
            there = alive(who)
            if there:
                os.kill(who["pid"], number)
            return there
        handle = os.pidfd_open(who["pid"])  # novm: asked for above
    except OSError:
        return False
    try:
        if not alive(who):  # asked after the handle was opened: from here on it cannot become another process
            return False
        signal.pidfd_send_signal(handle, number)  # novm: as above
        return True
    except OSError:
        return False
    finally:
        os.close(handle)


PR_SET_CHILD_SUBREAPER = 36


def pids() -> list[int]:
    """Return the numbers of all processes."""
    if not HAS_PROC:
        return process_table().pids()
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def environments(name: str = RUN_MARKER) -> Iterator[tuple[int, dict[str, Any] | None, set[bytes]]]:
    """Yield (pid, identity, KEY=VALUE entries) of each process of this user that has the variable `name`.

    The identity is None of a dead one.
    """
    key = os.fsencode(name + "=")
    for pid in pids():
        if key in environ(pid):  # few have it, and only these are worth a closer look
            who = identity(pid)  # before the environment is read: a reused pid then fails the check at a signal
            yield pid, who, set(environ(pid).split(b"\0"))


def environ(pid: int) -> bytes:
    """Return the environment of a process; b"" if it is another user's, or gone."""
    if not HAS_PROC:
        return process_table().environ(pid)
    try:
        with open("/proc/%d/environ" % pid, "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""


def values(entries: set[bytes], name: str) -> list[str]:
    """Return the values of one variable among entries of an environment."""
    key = (name + "=").encode()
    return [entry[len(key) :].decode(errors="replace") for entry in entries if entry.startswith(key)]


def marked(**markers: str) -> list[dict[str, Any]]:
    """Return identities of the living processes, this one excepted, whose environment has all of KEY=VALUE."""
    wanted = {("%s=%s" % pair).encode(errors="surrogateescape") for pair in markers.items()}
    own = os.getpid()
    return [who for pid, who, entries in environments(next(iter(markers))) if who and pid != own and wanted <= entries]


def of_runs(run_ids: Container[str], processes: Container[str]) -> list[dict[str, Any]]:
    """Return identities of the living processes, this one excepted, that carry the marker of one of these runs.

    Args:
        processes: names; what is marked as part of another process is left out.
    """
    found = []
    for pid, who, entries in environments():
        run, name = values(entries, RUN_MARKER), values(entries, PROCESS_MARKER)
        if who and pid != os.getpid() and run and run[0] in run_ids and (not name or name[0] in processes):
            found.append(who)
    return found


def marked_runs() -> dict[str, list[int]]:
    """Return {run id: pids} of this user's processes that carry the marker of a run."""
    found: dict[str, list[int]] = {}
    for pid, _, entries in environments():
        for run in values(entries, RUN_MARKER):
            found.setdefault(run, []).append(pid)
    return found


def descendants(root: int) -> list[dict[str, Any]]:
    """Return identities of the living processes below `root`, whatever their session."""
    children: dict[int, list[int]] = {}
    for pid in pids():
        found = stat(pid)
        if found:
            children.setdefault(found[1], []).append(pid)
    below, queue = [], [root]
    while queue:
        for pid in children.get(queue.pop(), []):
            below.append(identity(pid))
            queue.append(pid)
    return [who for who in below if who]


def offspring(session: int | None, **markers: str) -> list[dict[str, Any]]:
    """Return identities of what this process has started: its descendants, and whatever keeps these markers.

    Args:
        session: of the child that it has started. macOS hands orphans to launchd and hides the environment of Apple's
            programs, so some of them can be recognized only by their session.
    """
    found = descendants(os.getpid())
    others = marked(**markers) + (in_session(session) if session and not HAS_PROC else [])
    return found + [who for who in others if who not in found]


def in_session(session: int) -> list[dict[str, Any]]:
    """Return identities of the living processes of a session, this one excepted."""
    found = []
    for pid in pids():
        try:
            if os.getsid(pid) == session and pid != os.getpid():
                found.append(identity(pid))
        except OSError:  # it has ended
            pass
    return [who for who in found if who]


def sweep(
    find: Callable[[], list[dict[str, Any]]], grace: float, attend: Callable[[], object] = lambda: None
) -> list[dict[str, Any]]:
    """TERM what `find()` gives, KILL what is left after `grace` seconds; return what survived even that."""
    asked, start = set(), time.monotonic()
    while True:
        attend()
        left = find()
        waited = time.monotonic() - start
        if not left or waited > grace + 5:
            return left
        for who in left:
            number = signal.SIGTERM if waited < grace else signal.SIGKILL
            if (who["pid"], who["start_time"], number) not in asked:
                asked.add((who["pid"], who["start_time"], number))
                send(who, number)
        time.sleep(0.02)


def become_subreaper() -> None:
    """Have orphans below this process become its children; only Linux can do that."""
    if HAS_PROC:
        import ctypes  # most commands do without it

        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def default_signals() -> None:
    """Undo, in a new process, what an agent ignores and blocks."""
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
