"""Warm starts: a parent process does the imports once, and the queue's processes start as its forks.

For each process, the queue sends the parent a folder, a `Handover` and a socket. The parent forks the agent, which
replies on the socket and forks the process. So the agent is the parent of its process, as after a cold start.

A fork has one thread and no CUDA context. A parent that has started threads exits, and the queue starts cold instead.
The process returns from all of the agent's functions before it runs its module, so the user's code sees none of them.
"""

from __future__ import annotations

import array
import ctypes
import gc
import importlib
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NoReturn

from .folders import markers_of, read_order
from .import_path import with_variables
from .processes import HAS_PROC, default_signals, reap
from .protocol import FAILED, PROCESS_MARKER, RUN_MARKER, Handover, Order
from .supervisor import Supervisor, supervise

MESSAGE_BYTES = 1 << 20
PADDING_VARIABLE, PADDING = "KUIPER_ROOM", " " * 500
"""Space in the parent's environment and command line, which a fork overwrites with its markers and its command."""
ARG_START, ENV_START = 45, 47
"""Indices of two addresses in /proc/PID/stat, counted after the name. The end address follows each of them."""
_PARENT = """
import sys, types
if sys.version_info < (3, 14):
    sys.exit()
sys.modules["remote"] = types.ModuleType("remote")
sys.modules["remote"].__path__ = [sys.argv[1]]
from remote.warm import serve
serve(sys.argv[2])(run_name="__main__")
"""
"""The program of a parent. Its arguments are the zipped agent and `warm` of the order. A script's Python may be old."""


class _Forked(BaseException):
    """Raised in a new process to unwind the stack that it has inherited. The arguments are its command line."""


def can_fork(order: Order) -> bool:
    """Tell if a process may start as a fork. On macOS none may, because its system libraries do not survive that."""
    return bool(HAS_PROC and order.get("warm") and not order.get("setup_commands") and not order.get("listen"))


class Parent:
    """The queue's handle of a parent process.

    Args:
        folder, order, env: those of its first process, to whose log it writes.
        program: the file descriptor of the zipped agent.
        prepare: called in the new process before the program runs.
    """

    def __init__(
        self, folder: str, order: Order, env: dict[str, str], program: int, prepare: Callable[[], None]
    ) -> None:
        self.has_worked = False
        env = {name: value for name, value in env.items() if name not in (RUN_MARKER, PROCESS_MARKER)}
        env = {**with_variables(env, order), PADDING_VARIABLE: PADDING}
        words = [order["argv"][0], "-c", _PARENT, "/proc/self/fd/%d" % program, str(order["warm"]), PADDING]
        self.control, control = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with control, open(os.path.join(folder, "log"), "ab") as log:
            self.process = subprocess.Popen(
                words, env=env, cwd=order["cwd"], stdin=control.fileno(), stdout=subprocess.DEVNULL, stderr=log,
                start_new_session=True, pass_fds=[program], preexec_fn=prepare,
            )  # fmt: skip

    def fork(self, folder: str, handover: Handover) -> int:
        """Request an agent, and return the file descriptor of its reply. Raises OSError if the parent has ended."""
        ours, theirs = socket.socketpair()
        with ours, theirs:
            rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [theirs.fileno()])
            self.control.sendmsg([json.dumps({"folder": folder, "handed": handover}).encode()], [rights])
            return ours.detach()


def serve(warm: str) -> Callable[..., object]:
    """Run a parent. This returns only in a forked process, with a function that runs its module or file."""
    control = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    del os.environ[PADDING_VARIABLE]
    gc.disable()  # collections take a fifth of the time of the import
    hooks = runpy.run_path(warm) if warm.endswith(".py") else vars(importlib.import_module(warm))
    gc.freeze()
    gc.enable()
    try:
        sys.exit(_fork_agents(control, hooks.get("prepare", lambda words: None)))
    except _Forked as forked:
        argv = list(forked.args)
    gc.collect()  # The agent's objects must not close a descriptor after the process has reused its number.
    for name in os.listdir("/proc/self/fd"):
        if int(name) > 2:
            with suppress(OSError):  # the descriptor of the listing itself
                os.close(int(name))
    for name in list(sys.modules):
        if name == argv[2] or name.partition(".")[0] == "remote":  # The user may have a module of that name.
            del sys.modules[name]
    sys.path_importer_cache.pop(sys.argv[1], None)
    is_module = argv[1] == "-m"
    vars(sys).update(argv=argv[2:] if is_module else argv[1:], orig_argv=argv)
    hooks.get("after_fork", lambda: None)()
    return partial(runpy.run_module, argv[2], alter_sys=True) if is_module else partial(runpy.run_path, argv[1])


def _fork_agents(control: socket.socket, prepare: Callable[[list[str]], None]) -> int:
    """Fork an agent for each message of the queue."""
    while True:
        message, rights, _, _ = control.recvmsg(MESSAGE_BYTES, socket.CMSG_SPACE(4))
        if not message:
            return 0
        request = json.loads(message)
        prepare(read_order(request["folder"])["argv"][3:])
        if len(os.listdir("/proc/self/task")) > 1:
            sys.stderr.write("a fork would lack the threads that its parent has begun: each process starts cold\n")
            return FAILED
        [output] = array.array("i", rights[0][2])
        gc.freeze()  # a collection in a fork would copy the shared memory
        if not os.fork():
            control.close()
            _run_agent(request["folder"], request["handed"], output)
        os.close(output)
        reap()


def _run_agent(folder: str, handover: Handover, output: int) -> NoReturn:
    try:
        os.setsid()
        os.chdir("/")
        os.dup2(output, 1)
        os.dup2(os.open(os.path.join(folder, "log"), os.O_WRONLY | os.O_APPEND), 2)
        _set_title(["kuiper", "supervise", folder], markers_of(read_order(folder)))
        supervise(folder, handover, ForkingSupervisor)
    except _Forked:
        raise
    except BaseException:
        with suppress(OSError):  # a full disk
            traceback.print_exc()
    os._exit(0)


class ForkingSupervisor(Supervisor):
    """A supervisor that forks its process instead of starting a new interpreter."""

    def spawn(self, *words: str) -> int:
        reader, writer = os.pipe()
        pid = os.fork()
        if not pid:
            self._become_process([*self.order["argv"], *words], writer)
        os.close(writer)
        os.read(reader, 1)  # wait until it has its own session
        os.close(reader)
        return pid

    def _become_process(self, argv: list[str], started: int) -> NoReturn:
        """Give this fork the session, signals, environment and folder of a process that is started with `argv`."""
        try:
            os.setsid()
            default_signals()
            signal.signal(signal.SIGINT, signal.default_int_handler)
            os.dup2(2, 1)
            os.environ.update(self.environment())
            os.chdir(self.order["cwd"])
            _set_title(argv)
            os.write(started, b".")
        except BaseException:
            with suppress(OSError):
                traceback.print_exc()
            os._exit(FAILED)
        raise _Forked(*argv)


def _set_title(argv: Sequence[str], markers: dict[str, str] | None = None) -> None:
    """Make /proc show this fork's own command and markers, by overwriting the memory that the kernel reads them from.

    Raises:
        ValueError: the markers do not fit.
    """
    with open("/proc/self/stat", "rb") as file:
        fields = [int(field) for field in file.read().rpartition(b")")[2].split()[1:]]
    first, last = fields[ARG_START - 1 : ARG_START + 1]
    line = b"\0".join(map(os.fsencode, argv))[: last - first - 1]
    ctypes.memmove(first, line.ljust(last - first, b"\0"), last - first)
    if markers is None:
        return
    first, last = fields[ENV_START - 1 : ENV_START + 1]
    before, found, after = ctypes.string_at(first, last - first).partition(PADDING_VARIABLE.encode() + b"=")
    size = len(found) + after.find(b"\0")
    text = b"\0".join(os.fsencode("%s=%s" % pair) for pair in markers.items())
    if not found or len(text) > size:
        raise ValueError("no room for the markers of %s" % markers)
    ctypes.memmove(first + len(before), text.ljust(size, b"\0"), size)
