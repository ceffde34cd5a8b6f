"""Calls that differ between Linux and macOS. Each one uses the Linux interface where it exists."""

from __future__ import annotations

import os
import signal
import stat
import time
from collections.abc import Collection
from contextlib import suppress
from functools import lru_cache
from typing import Any

from .protocol import PROCESS_TABLE, PROGRAM

HAS_PROC = os.path.exists("/proc/self/stat")
SIGNAL_POLL = 0.025
OPEN_MAX = 10240
"""Highest limit of open files that every version of macOS accepts."""

if not HAS_PROC:  # set in the submitter, and inherited by copies of this program that it starts
    os.environ.setdefault(PROCESS_TABLE, os.path.join(os.path.dirname(PROGRAM), "macos.py"))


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


def socket_folder() -> str:
    """Return a folder for Unix sockets that only this user can enter.

    It is in /tmp, whatever TMPDIR says: all commands must find the same folder, and macOS limits the path of a socket
    to 103 bytes.

    Raises:
        OSError: it cannot be made, or it exists and is not private.
    """
    path = "/tmp/kuiper-%d" % os.getuid()
    with suppress(FileExistsError):
        os.mkdir(path, 0o700)
    found = os.lstat(path)
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or found.st_mode & 0o077:
        raise PermissionError("%s is not a private folder of this user: remove it" % path)
    return path
