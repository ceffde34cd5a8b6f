"""A python that forks the programs in MAINS from a warmed process; anything else is run by the real one.

An agent starts it as it starts python. It is then a small process that stands for the forked one: what ends the one
ends the other, with the same code or signal; SIGTERM is passed on. Both have the same output, environment and folder,
and are on the same host where that has namespaces of its own.
"""

import atexit
import ctypes
import fcntl
import functools
import json
import multiprocessing
import os
import selectors
import shlex
import shutil
import signal
import socket
import struct
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from evals.gpu import run as study
from kuiper import cli, run
from kuiper.identity import code_digest
from kuiper.runtime import trial
from kuiper.runtime.shutdown import exit_at_once
from tests.integration import hostile
from tests.support import fork_client
from tests.support.forking import begin

SOCKET = "socket"
SYS_PIDFD_OPEN = 434
ABOVE = 500
"""The numbers of files that a process is given are smaller."""
MAINS: dict[str, Callable[[], object]] = {
    "kuiper.run": run.main, "kuiper.runtime.trial": trial.main, "manager.py": cli.main,
    "evals.gpu.run": study.main, "tests.integration.hostile": hostile.main}
SCRIPT = """#!/bin/sh
[ "$1" = -P ] && shift
[ "$1" = -m ] && name=$2 || name=$1
case "$name" in {names}) exec {python} -I -S {client} {socket} "$@" ;; esac
# The background watcher is not forked, but the jobs that it starts are.
case "$1 $2" in "-c "*background_main*) program=$2; shift 2; exec {python} -c "import sys; sys.executable = sys.argv.pop(1); $program" "$0" "$@" ;; esac
exec {python} "$@"
"""


@functools.cache
def folder() -> Path:
    """The folder of this process's server: its socket, the python, and a file per process that stands for another."""
    made = Path(tempfile.mkdtemp(prefix="kuiper-forks-"))
    atexit.register(shutil.rmtree, made, ignore_errors=True)
    return made


@functools.cache
def python() -> Path:
    """Start the server, once; the path of its python."""
    path = script(folder() / "python", Path(sys.executable))
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with listener:
        listener.bind(str(folder() / SOCKET))
        listener.listen(256)
        begin(serve, listener, daemon=True)
    return path


def script(path: Path, real: Path) -> Path:
    """Write a python: one that forks what it can, and else is the real one."""
    words = {"python": str(real), "client": fork_client.__file__, "socket": str(folder() / SOCKET)}
    path.write_text(SCRIPT.format(names="|".join(MAINS), **{name: shlex.quote(word) for name, word in words.items()}))
    path.chmod(0o755)
    return path


def real_pid(pid: int) -> int:
    """The process that `pid` stands for; `pid` itself if it stands for none."""
    try:
        return int((folder() / str(pid)).read_text())
    except (OSError, ValueError):
        return pid


def serve(listener: socket.socket) -> None:
    """Fork a process for each client, until the process that has begun this one ends."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    server = Server(listener)
    server.selector.register(parent.sentinel, selectors.EVENT_READ, server.end)
    while True:
        for key, _ in server.selector.select():
            key.data()


class Server:
    """The forked processes and their clients."""

    def __init__(self, listener: socket.socket) -> None:
        self.listener = listener
        self.root = Path(listener.getsockname()).parent
        self.selector = selectors.DefaultSelector()
        self.selector.register(listener, selectors.EVENT_READ, self.accept)
        self.clients: dict[int, socket.socket] = {}

    def accept(self) -> None:
        """Fork what a client asks for."""
        client, _ = self.listener.accept()
        request, numbers = b"", []
        with suppress(ConnectionError):  # the client was killed meanwhile
            request, numbers, _, _ = socket.recv_fds(client, 1 << 20, 32)
        if not request:
            return client.close()
        order = json.loads(request)
        code_digest.__file__ = f"{order['cwd']}/kuiper/identity/code_digest.py"  # what it would run
        if Path(order["cwd"], code_digest.MANIFEST).exists():  # else it may be on a disk that only its host has
            code_digest.imported()  # reads it, and looks at the loaded modules, once for all that run it
        [who] = struct.unpack_from("i", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
        try:
            with on_host_of(who) as namespaces:
                pid = os.fork()
                if not pid:
                    for key in [*self.selector.get_map().values()]:
                        os.close(key.fd)
                    client.close()
                    be(str(self.root / "python"), numbers, namespaces, **order)
        except OSError:  # the client was killed meanwhile
            return client.close()
        finally:
            for number in numbers:
                os.close(number)
        note = self.root / str(who)
        note.write_text(str(pid))
        ended = pidfd_open(pid)
        self.clients[pid] = client
        self.selector.register(client, selectors.EVENT_READ, functools.partial(self.hear, client, pid))
        self.selector.register(ended, selectors.EVENT_READ, functools.partial(self.reap, ended, client, pid, note))

    def hear(self, client: socket.socket, pid: int) -> None:
        """Pass a SIGTERM on, or the end of the client."""
        if pid not in self.clients:
            return None  # both were killed at once, and `reap` came first
        with suppress(ConnectionError):
            if client.recv(1):
                return os.kill(pid, signal.SIGTERM)
        os.kill(pid, signal.SIGKILL)
        self.selector.unregister(client)

    def reap(self, ended: int, client: socket.socket, pid: int, note: Path) -> None:
        """Tell the client how its process has ended."""
        self.selector.unregister(ended)
        os.close(ended)
        with suppress(KeyError):  # it has ended before
            self.selector.unregister(client)
        note.unlink(missing_ok=True)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        with suppress(OSError):
            client.send(str(code).encode())
        self.clients.pop(pid).close()

    def end(self) -> None:
        """End all, also those that are stopped."""
        for pid in self.clients:
            os.kill(pid, signal.SIGKILL)
        os._exit(0)


@contextmanager
def on_host_of(pid: int) -> Iterator[list[int]]:
    """Have what is forked in the block be on the host of a process, once it has entered the namespaces that this yields.

    Raises:
        OSError: that process is gone.
    """
    if os.readlink(f"/proc/{pid}/ns/pid") == os.readlink("/proc/self/ns/pid"):
        yield []
        return
    paths = "self/ns/pid", *(f"{pid}/ns/{kind}" for kind in ("pid", "net", "uts", "mnt"))
    opened = [os.open(f"/proc/{path}", os.O_RDONLY) for path in paths]
    own, processes, *others = opened
    try:
        enter(processes)
        yield others
    finally:
        enter(own)
        for number in opened:
            os.close(number)


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when a process ends. conda's Python has no `os.pidfd_open`."""
    if (descriptor := ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)) < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open")
    return descriptor


def enter(namespace: int) -> None:
    """Enter a namespace; one of processes is only entered by those that are forked after this."""
    if ctypes.CDLL(None, use_errno=True).setns(namespace, 0):
        raise OSError(ctypes.get_errno(), "setns")


def be(
    python: str, numbers: list[int], namespaces: list[int], words: list[str], cwd: str, environment: dict[str, str],
    files: list[int],
) -> None:  # fmt: skip
    """Be `python -m MODULE` or `python SCRIPT` in an environment.

    Args:
        numbers: of its open files here, and `files`, as it knows them: standard input, output, error, and others.
        namespaces: of its host, to be entered.
        words: the module or script, and its arguments.
    """
    code: Any = 1
    try:
        os.setsid()
        signal.signal(signal.SIGINT, signal.default_int_handler)
        for namespace in namespaces:
            enter(namespace)
        aside = [fcntl.fcntl(number, fcntl.F_DUPFD, ABOVE) for number in numbers]
        for number in numbers:
            os.close(number)
        for number, known_as in zip(aside, files, strict=True):
            os.dup2(number, known_as)
            os.close(number)
        sys.stdin = open(0, closefd=False)
        sys.stdout, sys.stderr = (open(number, "w", buffering=1, closefd=False) for number in (1, 2))
        os.chdir(cwd)
        os.environ.clear()
        os.environ.update(environment)
        sys.path[:0] = filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))
        sys.argv, sys.executable = words, python
        sys.orig_argv = [python, *words]
        code = MAINS[words[0]]()
    except SystemExit as end:
        code = end.code or 0
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        exit_at_once(code)
