"""Find, identify, signal and end processes, on Linux and macOS. The Linux interface is used wherever it exists.

Markers in the environment of a process identify its run, even after it has left its session.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Collection, Container, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

from .protocol import PROCESS_MARKER, PROCESS_TABLE, PROGRAM, RUN_MARKER, Identity

HAS_PROC = os.path.exists("/proc/self/stat")
PR_SET_CHILD_SUBREAPER = 36
SIGNAL_POLL = 0.025
OPEN_MAX = 10240
"""Highest limit of open files that every version of macOS accepts."""

if not HAS_PROC:  # set in the submitter, and inherited by copies of this program that it starts
    os.environ.setdefault(PROCESS_TABLE, os.path.join(os.path.dirname(PROGRAM), "cluster", "macos.py"))


@lru_cache(maxsize=None)
def process_table() -> Any:
    """Return the module that replaces /proc: kuiper/cluster/macos.py, which only the submitter's machine has.

    Raises:
        OSError: this is another machine, or psutil is missing.
    """
    from importlib import util

    path = os.environ[PROCESS_TABLE]
    spec = util.spec_from_file_location("kuiper_process_table", path)
    if spec is None or spec.loader is None or not os.path.exists(path):
        raise OSError("this host has no /proc: hosts other than the submitter's own machine must run Linux")
    module = util.module_from_spec(spec)
    try:
        spec.loader.exec_module(module)
    except ImportError as error:
        raise OSError("kuiper needs psutil on this system: pip install psutil") from error
    return module


def allow_more_files() -> None:
    """Raise this process's limit of open files as far as possible."""
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    except (ValueError, OSError):  # macOS reports no hard limit, but has one
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, OPEN_MAX), hard))


def usable_cores() -> list[int]:
    """Return the numbers of the cores that this process may run on."""
    if hasattr(os, "sched_getaffinity"):
        return sorted(os.sched_getaffinity(0))
    return list(range(os.cpu_count() or 1))


def namespace(kind: str) -> str:
    """Return the id of this process's namespace of a kind, such as "pid"; "" on a system without namespaces."""
    try:
        return os.readlink("/proc/self/ns/%s" % kind)
    except OSError:
        return ""


def next_signal(numbers: Collection[int], seconds: float) -> int | None:
    """Wait for one of some blocked signals and return it; None after `seconds`.

    macOS may discard a blocked SIGCHLD, so callers look for ended children after a timeout too.
    """
    if hasattr(signal, "sigtimedwait"):
        received = signal.sigtimedwait(numbers, seconds)
        return None if received is None else received.si_signo
    deadline = time.monotonic() + seconds
    while True:
        pending = signal.sigpending() & set(numbers)
        if pending:
            return signal.sigwait(pending)
        if time.monotonic() >= deadline:
            return None
        time.sleep(SIGNAL_POLL)


def signal_group(leader: int, number: int) -> None:
    """Signal the process group of a child that has not been reaped."""
    with suppress(PermissionError, ProcessLookupError):  # macOS, if only zombies are left in the group
        os.killpg(leader, number)


@lru_cache(maxsize=None)
def boot_id() -> str:
    """Return the id of this boot of the machine."""
    if not HAS_PROC:
        return process_table().boot_id()
    with open("/proc/sys/kernel/random/boot_id") as file:
        return file.read().strip()


def machine_id() -> str:
    """Return an id of this machine that survives reboots and renaming; "" if it has none."""
    try:
        with open("/etc/machine-id") as file:
            return file.read().strip()
    except OSError:
        return "" if HAS_PROC else process_table().machine_id()


def pids() -> list[int]:
    """Return the ids of all processes."""
    if not HAS_PROC:
        return process_table().pids()
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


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


def environ(pid: int) -> bytes:
    """Return the environment of a process; b"" if it has ended or belongs to another user."""
    if not HAS_PROC:
        return process_table().environ(pid)
    try:
        with open("/proc/%d/environ" % pid, "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""


def identity(pid: int) -> Identity | None:
    """Return the identity of a live process; None for a zombie or a free pid."""
    found = stat(pid)
    if found is None or found[0] in "ZX":
        return None
    return {"boot_id": boot_id(), "pid": pid, "start_time": found[2]}


def full_identity(pid: int) -> Identity:
    """Return the identity of a process with its machine, for a file. If it has ended, the result matches no process."""
    who = identity(pid) or Identity(boot_id=boot_id(), pid=pid, start_time=-1)
    return {**who, "node": os.uname().nodename, "machine_id": machine_id()}


def myself() -> Identity:
    """Return the full identity of this process."""
    return full_identity(os.getpid())


def same(one: Identity | None, other: Identity | None) -> bool:
    """Tell if both are the same process."""
    if not one or not other:
        return False
    return (one["boot_id"], one["pid"], one["start_time"]) == (other["boot_id"], other["pid"], other["start_time"])


def alive(who: Identity | None) -> bool:
    """Tell if exactly that process is alive on this machine."""
    return same(identity(who["pid"]), who) if who else False


def suspended(pid: int) -> bool:
    """Tell if a signal such as SIGSTOP has suspended a process."""
    found = stat(pid)
    return found is not None and found[0] == "T"


def elsewhere(who: Identity | None) -> str | None:
    """Return the machine of a recorded process if that is known to be another one; otherwise None."""
    if not who or "node" not in who or who["boot_id"] == boot_id() or who["node"] == os.uname().nodename:
        return None
    renamed = machine_id() and who.get("machine_id") == machine_id()
    return None if renamed else who["node"]


def send(who: Identity, number: int) -> bool:
    """Signal exactly that process, never a later one with its pid. Return False if it has ended."""
    # Without pidfds (before Python 3.9 or Linux 5.3, on macOS, under seccomp), the pid is checked just before `kill`.
    with suppress(OSError, AttributeError):
        handle = os.pidfd_open(who["pid"])  # novm: falls back below
        try:
            if not alive(who):  # checked after opening the handle, which cannot come to mean another process
                return False
            signal.pidfd_send_signal(handle, number)  # novm: as above
            return True
        finally:
            os.close(handle)
    with suppress(OSError):
        if alive(who):
            os.kill(who["pid"], number)
            return True
    return False


def with_variable(name: str) -> Iterator[tuple[Identity, dict[str, str]]]:
    """Yield the identity and environment of each live process of this user that has a variable, except this one."""
    key = os.fsencode(name + "=")
    for pid in pids():
        if pid != os.getpid() and key in environ(pid):
            who = identity(pid)  # before reading the environment: if the pid is reused in between, `send` notices
            entries = (entry.partition("=") for entry in os.fsdecode(environ(pid)).split("\0"))
            env = {variable: value for variable, _, value in entries}
            if who and name in env:
                yield who, env


def marked(**markers: str) -> list[Identity]:
    """Return the other processes whose environment has all of these variables and values."""
    return [who for who, env in with_variable(next(iter(markers))) if markers.items() <= env.items()]


def of_runs(run_ids: Container[str], names: Container[str]) -> list[Identity]:
    """Return the other processes that are marked with one of these runs, and with one of these names or with none."""
    return [
        who
        for who, env in with_variable(RUN_MARKER)
        if env[RUN_MARKER] in run_ids and (PROCESS_MARKER not in env or env[PROCESS_MARKER] in names)
    ]


def marked_runs() -> dict[str, list[int]]:
    """Return the pids of the other processes that are marked with a run, by run id."""
    found: dict[str, list[int]] = {}
    for who, env in with_variable(RUN_MARKER):
        found.setdefault(env[RUN_MARKER], []).append(who["pid"])
    return found


def descendants(root: int) -> list[Identity]:
    """Return the live processes below `root`, in any session."""
    children: dict[int, list[int]] = {}
    for pid in pids():
        found = stat(pid)
        if found:
            children.setdefault(found[1], []).append(pid)
    below, parents = [], [root]
    while parents:
        for pid in children.get(parents.pop(), []):
            below.append(identity(pid))
            parents.append(pid)
    return [who for who in below if who]


def in_session(session: int) -> list[Identity]:
    """Return the other live processes of a session."""
    found = []
    for pid in pids():
        with suppress(OSError):  # it has ended
            if os.getsid(pid) == session and pid != os.getpid():
                found.append(identity(pid))
    return [who for who in found if who]


def offspring(session: int | None, **markers: str) -> list[Identity]:
    """Return the processes that this one has started: its descendants, and those with these markers.

    Args:
        session: the session of its child. macOS gives orphans to launchd and hides the environment of Apple's
            programs, so some processes can be recognized only by their session.
    """
    found = descendants(os.getpid())
    others = marked(**markers) + (in_session(session) if session and not HAS_PROC else [])
    return found + [who for who in others if who not in found]


def sweep(
    find: Callable[[], list[Identity]], grace: float, poll: Callable[[], object] = lambda: None
) -> list[Identity]:
    """Send SIGTERM to the processes that `find` returns, and SIGKILL after `grace` seconds. Return the survivors.

    Args:
        poll: called before each search, for example to reap children.
    """
    sent, start = set(), time.monotonic()
    while True:
        poll()
        left = find()
        waited = time.monotonic() - start
        if not left or waited > grace + 5:
            return left
        for who in left:
            number = signal.SIGTERM if waited < grace else signal.SIGKILL
            if (who["pid"], who["start_time"], number) not in sent:
                sent.add((who["pid"], who["start_time"], number))
                send(who, number)
        time.sleep(0.02)


def reap(child: int | None = None) -> int | None:
    """Reap all children that have ended. If `child` is among them, return its exit code, or minus its signal."""
    code, pid = None, -1
    with suppress(ChildProcessError):
        while pid:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if pid == child:
                code = -os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
    return code


def become_subreaper() -> None:
    """Adopt the orphans among this process's descendants. Only Linux can do that."""
    if HAS_PROC:
        import ctypes  # slow to import, and most commands do not need it

        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def default_signals() -> None:
    """Restore, in a new process, the signals that its agent ignores or blocks."""
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
