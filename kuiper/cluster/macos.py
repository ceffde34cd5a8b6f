"""The process table of a machine without /proc, through psutil. This is the only module that uses psutil.

`agent.processes.process_table` loads this file by its path, in the submitter and in the agents of local jobs. It
therefore imports nothing from kuiper. It is never sent to a host.
"""

import ctypes
import os
import site
import sys

try:
    import psutil
except ImportError:  # agents run with -I, which hides the packages of `pip install --user`
    sys.path.append(site.getusersitepackages())
    import psutil

UNREADABLE = psutil.Error, OSError, SystemError
"""Raised for a process that has ended or belongs to another user."""
STATES = {psutil.STATUS_ZOMBIE: "Z", psutil.STATUS_DEAD: "X", psutil.STATUS_STOPPED: "T"}
HOST_UUID_SECONDS = 5


def pids() -> list[int]:
    """Return the ids of all processes."""
    return [pid for pid in psutil.pids() if pid]


def stat(pid: int) -> tuple[str, int, int] | None:
    """Return (state letter, parent's pid, a number that stands for the start time), or None without such a process.

    The number is psutil's hash of the process, which covers its start time as the kernel has recorded it.
    `create_time()` would not do: psutil shifts it when the clock is set, so two processes would disagree about it.
    """
    try:
        process = psutil.Process(pid)
        with process.oneshot():
            return STATES.get(process.status(), "S"), process.ppid(), hash(process)
    except UNREADABLE:
        return None


def environ(pid: int) -> bytes:
    """Return the environment of a process as NUL-separated entries; b"" if it cannot be read.

    macOS hides the environment of Apple's own programs, such as /bin/sh.
    """
    try:
        return b"\0".join(os.fsencode(f"{name}={value}") for name, value in psutil.Process(pid).environ().items())
    except UNREADABLE:
        return b""


def boot_id() -> str:
    """Return the id of this boot. The boot time would not do, because it changes when the clock is set.

    Raises:
        OSError: this system is not macOS.
    """
    value = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(value))
    sysctl = getattr(ctypes.CDLL(None), "sysctlbyname", None)
    if sysctl is None or sysctl(b"kern.bootsessionuuid", value, ctypes.byref(size), None, ctypes.c_size_t(0)):
        raise OSError("this system has neither /proc nor kern.bootsessionuuid: kuiper needs Linux or macOS")
    return value.value.decode()


def machine_id() -> str:
    """Return the hardware UUID, "" if there is none. The host name of a laptop changes with its network."""
    value = ctypes.create_string_buffer(16)
    timeout = (ctypes.c_long * 2)(HOST_UUID_SECONDS, 0)  # struct timespec
    host_uuid = getattr(ctypes.CDLL(None), "gethostuuid", None)
    return "" if host_uuid is None or host_uuid(value, timeout) else value.raw.hex()
