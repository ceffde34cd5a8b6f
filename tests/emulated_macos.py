"""A Python without the interfaces that macOS lacks.

`interpreter` makes a virtual environment that runs `install` at every start, also with -I, so agents and the processes
of jobs are affected too. Only psutil may still read /proc: its Linux backend stands in for its macOS backend.

    python -m tests.emulated_macos FOLDER    then: PATH=FOLDER/bin python manager.py ...
"""

import ctypes
import errno
import os
import resource
import signal
import socket
import sys

MISSING = {
    os: "sched_getaffinity sched_setaffinity pidfd_open memfd_create eventfd pipe2 fdatasync posix_fallocate "
        "posix_fadvise splice copy_file_range getresuid getresgid getxattr setxattr listxattr waitid O_TMPFILE "
        "O_DIRECT O_PATH O_NOATIME",
    signal: "sigtimedwait sigwaitinfo pidfd_send_signal SIGRTMIN SIGRTMAX SIGPWR SIGCLD",
    socket: "SO_PEERCRED SO_PASSCRED SOCK_SEQPACKET SOCK_CLOEXEC SOCK_NONBLOCK TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK "
            "TCP_QUICKACK MSG_MORE",
    resource: "prlimit",
}
MISSING_IN_LIBC = "prctl", "mallopt", "malloc_trim"
FOLDERS = "/proc/", "/sys/", "/dev/shm/", "/etc/machine-id/"
TOOLS = "bash", "cat", "env", "git", "id", "kill", "mkdir", "rm", "rmdir", "sh", "sleep", "ssh", "touch", "true", "uname"
MV = """#!/bin/sh
case $1 in -[Tt]*|--?*) echo "mv: illegal option $1" >&2; exit 64 ;; esac
exec {} "$@"
"""
BOOT, HARDWARE = b"5E6FFEBE-0000-4000-8000-000000000001\0", bytes(range(16))
SOCKET_PATH_BYTES, OPEN_MAX = 103, 10240


def interpreter(folder: os.PathLike[str] | str) -> str:
    """Make the environment and return its python. Its bin folder, as PATH, has only commands that macOS has."""
    import shutil
    import site
    import venv
    from pathlib import Path

    venv.create(folder, symlinks=True)
    [packages] = Path(folder).glob("lib/python*/site-packages")
    shutil.copy(__file__, packages)
    ours = "".join(f"import site; site.addsitedir({path!r})\n" for path in site.getsitepackages())
    (packages / "macos.pth").write_text(f"import emulated_macos; emulated_macos.install()\n{ours}")
    for name in TOOLS:
        if path := shutil.which(name):
            Path(folder, "bin", name).symlink_to(path)
    Path(folder, "bin", "mv").write_text(MV.format(shutil.which("mv")))
    Path(folder, "bin", "mv").chmod(0o755)
    return str(Path(folder, "bin", "python"))


def install() -> None:
    """Remove the interfaces from this process, and add those that kuiper uses instead."""
    if not hasattr(signal, "sigtimedwait"):  # a virtual environment reads its .pth files twice
        return
    os.process_cpu_count = os.cpu_count
    for module, names in MISSING.items():
        for name in names.split():
            vars(module).pop(name, None)
    for name in ("stat", "lstat", "readlink", "access"):  # these raise no audit event
        setattr(os, name, _Checked(getattr(os, name)))
    os.killpg, resource.getrlimit, resource.setrlimit = _killpg, _getrlimit, _setrlimit
    ctypes.CDLL.sysctlbyname, ctypes.CDLL.gethostuuid = _sysctlbyname, _gethostuuid
    sys.addaudithook(_audit)


class _Checked:
    """A function of `os` whose first argument is a path; it compares equal to the original in `os.supports_fd`."""

    def __init__(self, function):
        self.function = function

    def __call__(self, path, *args, **kwargs):
        _check_path(path)
        return self.function(path, *args, **kwargs)

    def __eq__(self, other):
        return other is self or other is self.function

    def __hash__(self):
        return hash(self.function)


def _check_path(path: object) -> None:
    if not isinstance(path, str | bytes | os.PathLike) or not f"{(name := os.fsdecode(path))}/".startswith(FOLDERS):
        return
    frame = sys._getframe(1)
    while frame and frame.f_globals.get("__name__") == __name__:
        frame = frame.f_back
    while frame and frame.f_globals.get("__name__") in ("genericpath", "posixpath", "os"):
        frame = frame.f_back
    if not (frame and frame.f_globals.get("__name__", "").startswith("psutil")):
        raise FileNotFoundError(errno.ENOENT, "macOS has no such file", name)
    if name.endswith("/environ"):
        program = os.readlink.function(name.removesuffix("environ") + "exe")
        if os.path.basename(program) in (*TOOLS, "dash"):
            raise PermissionError(errno.EACCES, "macOS hides the environment of Apple's programs", name)


def _audit(event: str, args: tuple) -> None:
    if event in ("open", "os.listdir", "os.scandir"):
        _check_path(args[0])
    elif event == "ctypes.dlsym" and args[1] in MISSING_IN_LIBC:
        raise AttributeError(f"macOS has no {args[1]}")
    elif event == "os.fork" and "torch" in sys.modules:
        raise RuntimeError("a fork of a process that has imported torch is unsafe on macOS")
    elif event in ("socket.bind", "socket.connect"):
        address = args[1]
        if isinstance(address, str | bytes):
            if os.fsencode(address).startswith(b"\0") or len(os.fsencode(address)) > SOCKET_PATH_BYTES:
                raise OSError(errno.EINVAL, "macOS has no abstract sockets, and limits the path of a socket")
        elif event == "socket.bind" and address[0].startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, "macOS has only 127.0.0.1")


def _killpg(group: int, number: int, original=os.killpg) -> None:
    import psutil

    if psutil.pid_exists(group) and psutil.Process(group).status() == psutil.STATUS_ZOMBIE:
        raise PermissionError(errno.EPERM, "macOS refuses to signal a group of zombies")
    original(group, number)


def _getrlimit(kind: int, original=resource.getrlimit) -> tuple[int, int]:
    soft, hard = original(kind)
    return (min(soft, OPEN_MAX), sys.maxsize) if kind == resource.RLIMIT_NOFILE else (soft, hard)


def _setrlimit(kind: int, limits: tuple[int, int], original=resource.setrlimit, current=resource.getrlimit) -> None:
    if kind == resource.RLIMIT_NOFILE:
        if limits[0] > OPEN_MAX:
            raise ValueError("current limit exceeds maximum limit")
        limits = min(limits[0], current(kind)[1]), current(kind)[1]
    original(kind, limits)


@ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_char_p, ctypes.c_void_p, ctypes.POINTER(ctypes.c_size_t), ctypes.c_void_p,
                  ctypes.c_size_t)
def _sysctlbyname(name, value, size, new, new_size):
    if name != b"kern.bootsessionuuid" or size[0] < len(BOOT) or new or new_size:
        return -1
    ctypes.memmove(value, BOOT, len(BOOT))
    size[0] = len(BOOT)
    return 0


@ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.POINTER(ctypes.c_long))
def _gethostuuid(value, timeout):
    ctypes.memmove(value, HARDWARE, len(HARDWARE))
    return 0 if timeout else -1


if __name__ == "__main__":
    print(interpreter(sys.argv[1]))
