"""A process that has imported what many others need: each of them begins as its fork, not as a new python.

The queue starts it in the environment and folder of those processes, and sends it a message for each: its folder, what
was kept for it, and a socket. The fork becomes the agent, which says there that the process runs, and keeps the socket
open to its own end; and it forks the process. So an agent is the parent of its process here, too.

A fork begins with one thread and no CUDA context. So this process has neither, or ends: who waits starts cold then.
"""

from __future__ import annotations

import array
import ctypes
import gc
import importlib
import json
import os
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from .folders import plan_of
from .processes import default_signals
from .protocol import PROCESS_MARKER, PROGRAM, ROOM, RUN_MARKER
from .supervisor import Supervisor, supervise
from .system import HAS_PROC

MESSAGE_BYTES = 1 << 20
ARGUMENTS, ENVIRONMENT = 45, 47
"""Fields of /proc/PID/stat after the name: where the memory that ps shows begins; where it ends follows."""


def warm_command(words: list[str]) -> int:
    """Import MODULE, and fork an agent for each message on standard input, until that is closed."""
    sys.path[:] = [path for path in sys.path if path != PROGRAM]  # it has a queue.py, as the standard library has
    control = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    del os.environ[ROOM]
    prepare = importlib.import_module(words[0]).prepare
    while True:
        message, handed, _, _ = control.recvmsg(MESSAGE_BYTES, socket.CMSG_SPACE(4))
        if not message:
            return 0
        order = json.loads(message)
        prepare(plan_of(order["folder"])["argv"][3:])
        if len(os.listdir("/proc/self/task")) > 1:
            sys.stderr.write("a fork would lack the threads that %s has begun: each process starts cold\n" % words[0])
            return 1
        [talk] = array.array("i", handed[0][2])
        gc.freeze()  # collections in forks would copy the memory that they share
        if not os.fork():
            control.close()
            be_agent(order["folder"], order["handed"], talk)
        os.close(talk)
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:  # agents that have ended
                pass


def be_agent(folder: str, handed: dict[str, Any], talk: int) -> NoReturn:
    """Be the agent of a process, in a new fork, and end with it."""
    try:
        os.setsid()
        os.chdir("/")
        os.dup2(talk, 1)
        os.dup2(os.open(os.path.join(folder, "log"), os.O_WRONLY | os.O_APPEND), 2)
        plan = plan_of(folder)
        rename(["kuiper", "supervise", folder], {RUN_MARKER: plan["run_id"], PROCESS_MARKER: plan["process"]})
        supervise(folder, handed, ForkingSupervisor)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(0)


class Forked:
    """A process that was forked, with what an agent needs of `Popen`."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None


class ForkingSupervisor(Supervisor):
    """The supervisor of a process that is a fork of this one, instead of a new python."""

    def spawn(self, *more: str) -> Forked:
        """Fork the process; returns once it is in a session of its own."""
        begun, begins = os.pipe()
        pid = os.fork()
        if not pid:
            self.be([*self.plan["argv"], *more], begins)
        os.close(begins)
        os.read(begun, 1)
        os.close(begun)
        return Forked(pid)

    def be(self, argv: list[str], begins: int) -> NoReturn:
        """Be `python -m MODULE WORD...`, and end with it."""
        code: Any = 1
        try:
            os.setsid()
            default_signals()
            signal.signal(signal.SIGINT, signal.default_int_handler)
            os.dup2(2, 1)
            os.environ.update(self.environment())
            os.chdir(self.plan["cwd"])
            rename(argv)
            os.write(begins, b".")
            for name in os.listdir("/proc/self/fd"):
                if int(name) > 2:
                    with suppress(OSError):  # that of this list
                        os.close(int(name))
            module = importlib.import_module(argv[2])
            sys.argv = [str(module.__file__), *argv[3:]]
            code = module.main()
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(code)


def rename(argv: Sequence[str], markers: dict[str, str] | None = None) -> None:
    """Have /proc show this fork with a command and markers of its own; else it shows those of what it was forked from.

    The kernel reads both from the memory of the process, where its start has put them.

    Raises:
        ValueError: there is no room for the markers.
    """
    with open("/proc/self/stat", "rb") as file:
        fields = [int(field) for field in file.read().rpartition(b")")[2].split()[1:]]
    first, last = fields[ARGUMENTS - 1 : ARGUMENTS + 1]
    line = b"\0".join(map(os.fsencode, argv))[: last - first - 1]
    ctypes.memmove(first, line.ljust(last - first, b"\0"), last - first)
    if markers is None:
        return
    first, last = fields[ENVIRONMENT - 1 : ENVIRONMENT + 1]
    entry = ("%s=" % ROOM).encode()
    before, found, after = ctypes.string_at(first, last - first).partition(entry)
    size = len(found) + after.find(b"\0")
    text = b"\0".join(os.fsencode("%s=%s" % pair) for pair in markers.items())
    if not found or len(text) > size:
        raise ValueError("no room for the markers of %s" % markers)
    ctypes.memmove(first + len(before), text.ljust(size, b"\0"), size)


ROOM_BYTES = 500
"""Room for the command and for the markers of a fork, where /proc shows them."""


class Parent:
    """A process that forks others.

    Args:
        entry: the first of them, whose log it writes into.
        plan: what agent.json says of that one.
        program: the number of the file that is run.
        prepare: called in a new parent before its program runs.

    Attributes:
        useful: whether it has forked one that ran.
    """

    def __init__(self, entry: Any, plan: dict[str, Any], program: int, prepare: Callable[[], None]) -> None:
        self.useful = False
        env = {name: value for name, value in entry.env.items() if name not in (RUN_MARKER, PROCESS_MARKER)}
        env.update(plan.get("env") or {})
        env[ROOM] = " " * ROOM_BYTES
        words = [plan["argv"][0], "/proc/self/fd/%d" % program, "warm", plan["warm"], " " * ROOM_BYTES]
        self.control, control = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with control, open(os.path.join(entry.folder, "log"), "ab") as log:
            self.process = subprocess.Popen(
                words, env=env, cwd=plan["cwd"], stdin=control.fileno(), stdout=subprocess.DEVNULL, stderr=log,
                start_new_session=True, pass_fds=[program], preexec_fn=prepare,
            )  # fmt: skip

    def fork(self, entry: Any) -> socket.socket:
        """Have the agent of an entry forked; it says here that the process runs, and closes this when it ends.

        Raises:
            OSError: this parent has ended.
        """
        ours, theirs = socket.socketpair()
        message = json.dumps({"folder": entry.folder, "handed": entry.handed}).encode()
        with theirs:
            self.control.sendmsg(
                [message], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [theirs.fileno()]))]
            )
        return ours


class Parents:
    """All parents of a queue.

    Args:
        program: see `Parent`.
        prepare: called in a new parent before its program runs.
    """

    def __init__(self, program: int, prepare: Callable[[], None]) -> None:
        self.program, self.prepare = program, prepare
        self.by_environment: dict[str, Parent] = {}

    def fork(self, entry: Any, plan: dict[str, Any]) -> tuple[Parent, socket.socket] | None:
        """Have the agent of an entry forked; None if it must be started cold.

        Only a process that may be forked names a module in `warm`; one that listens or has setup commands may not.
        Nothing is forked on macOS, whose system libraries do not survive a fork.

        Raises:
            OSError: as `Parent.fork`, or it cannot be started.
        """
        if not HAS_PROC:
            return None
        if not plan.get("warm") or plan.get("setup_commands") or entry.handed["listener"] is not None:
            return None
        own = [plan["warm"], plan["argv"][0], plan["cwd"], plan.get("env"), entry.env]
        key = json.dumps(own, sort_keys=True)
        parent = self.by_environment.get(key)
        if parent and parent.process.poll() is not None:
            if not parent.useful:  # nor would another one be
                return None
            parent = None
        if parent is None:
            parent = self.by_environment[key] = Parent(entry, plan, self.program, self.prepare)
        return parent, parent.fork(entry)

    def close(self) -> list[subprocess.Popen[bytes]]:
        """Have all of them end once they have forked what they were asked for, which goes on; return them."""
        parents = list(self.by_environment.values())
        self.by_environment.clear()
        for parent in parents:
            parent.control.close()
        return [parent.process for parent in parents]
