"""The queue of a host: one process in which the runs of a submit wait for their turn.

An entry is a process of such a run: its agent is started once there is room for the run (see series.py), in the order
of submission. Its agent.lock names the queue meanwhile. So an entry whose queue was killed, or whose host was
rebooted, is seen to be dead like a process whose agent was, and nothing starts it a second time.

SIGTERM makes it look for entries that are to be stopped, and ends no other. It ends when it has nothing left to do.
"""

from __future__ import annotations

import json
import os
import resource
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
import time
import zipfile
from contextlib import suppress
from typing import IO, Any

from .files import say, write, write_bytes
from .folders import Series, Taken, claim, in_hand, make_room, plan_of, sign, write_end
from .ports import BACKLOG
from .processes import myself, same
from .protocol import CANNOT_START, PROGRAM
from .queue_client import PATIENCE, check_peer, read_all, take
from .start import agent_of, block_signals
from .supervisor import kept
from .system import HAS_PROC, allow_more_files
from .warm import Parent, Parents

TICK, SOON, SOON_SECONDS = 0.5, 0.002, 0.1
"""Seconds between two looks at the runs that others wait for; shorter ones for a moment after an agent has ended."""
STOP_TICK, STOP_SHARE = 2.0, 0.02
"""Seconds between two looks at who is to be stopped without a signal: at least, and for each of them."""
REQUEST_SECONDS = 5.0


class Queue:
    """All entries of this host, in the order of their submission.

    Args:
        door: the socket at which it is asked to take one more.

    Attributes:
        waiting: by the path of their series.json, and there by the position of their run.
        starting: the entries whose agent has not yet said that the process runs, by where it says so.
    """

    def __init__(self, door: socket.socket) -> None:
        self.waiting: dict[str, dict[int, list[Entry]]] = {}
        self.series: dict[str, Series] = {}
        self.starting: dict[int, Entry] = {}
        self.children: list[subprocess.Popen[bytes]] = []
        self.env: dict[str, str] = {}
        self.served = self.look_for_stops = False
        self.looked = time.monotonic()
        self.ended = -SOON_SECONDS
        files = resource.getrlimit(resource.RLIMIT_NOFILE)
        allow_more_files()  # entries may keep sockets

        def prepare() -> None:
            block_signals()
            resource.setrlimit(resource.RLIMIT_NOFILE, files)

        self.prepare = prepare
        self.program = packed_program()
        self.parents = Parents(self.program.fileno(), prepare)
        self.door = door
        self.events = selectors.DefaultSelector()
        self.events.register(door, selectors.EVENT_READ, self.admit)

    def run(self) -> None:
        """Serve until nothing waits."""
        deadline = time.monotonic() + PATIENCE
        while self.waiting or self.starting or (not self.served and time.monotonic() < deadline):
            soon = time.monotonic() - self.ended < SOON_SECONDS
            for key, _ in self.events.select(SOON if soon else TICK):
                key.data()
            self.stop_asked()
            self.start_due()
            self.children = [child for child in self.children if child.poll() is None]

    def admit(self) -> None:
        """Answer one request."""
        connection, _ = self.door.accept()
        with connection:
            connection.settimeout(REQUEST_SECONDS)
            try:
                check_peer(connection)
                request = json.loads(read_all(connection))
                self.served = True
                if "withdraw" in request:
                    answers = self.withdraw(request["withdraw"])
                else:
                    self.env = self.env if self.env == request["env"] else request["env"]  # one object for many
                    answers = [self.add(folder).replace("\n", " ") for folder in request["folders"]]
                for path, runs in self.waiting.items():
                    self.series[path] = Series(path)
                    self.series[path].look(runs)
                connection.sendall("".join("%s\n" % answer for answer in answers).encode())
            except (OSError, ValueError, KeyError):  # gone, too slow, or not one of ours
                pass

    def add(self, folder: str) -> str:
        """Take a folder in hand; return "ready", or why that cannot be done."""
        try:
            entry = Entry(folder, self.env)
        except Taken as why:
            return str(why)
        except OSError as error:
            said = str(error)
            return said if said.startswith("cannot") else "cannot write in %s: %s" % (folder, error.strerror)
        self.waiting.setdefault(entry.series, {}).setdefault(entry.position, []).append(entry)
        return "ready"

    def withdraw(self, folders: list[str]) -> list[str]:
        """Let go of the entries among these folders that have not begun; they are as before their start."""
        waiting = {entry.folder: entry for entry in self.entries()}
        answers = []
        for folder in folders:
            if folder in waiting:
                waiting[folder].withdraw()
                self.remove(waiting[folder])
            answers.append("withdrawn" if folder in waiting else "does not wait here")
        return answers

    def entries(self) -> list[Entry]:
        """Return all entries that wait."""
        return [entry for runs in self.waiting.values() for run in runs.values() for entry in run]

    def remove(self, entry: Entry) -> None:
        """Take an entry out of those that wait."""
        runs = self.waiting[entry.series]
        runs[entry.position].remove(entry)
        if not runs[entry.position]:
            del runs[entry.position]
        if not runs:
            del self.waiting[entry.series]
            self.series.pop(entry.series, None)

    def stop_asked(self) -> None:
        """End the entries that are to be stopped; without a signal these are looked for now and then."""
        now = time.monotonic()
        if not self.look_for_stops and now - self.looked < STOP_TICK:
            return
        entries = self.entries()
        if not self.look_for_stops and now - self.looked < STOP_SHARE * len(entries):
            return
        self.look_for_stops, self.looked = False, now
        for entry in entries:
            if entry.stop_asked:
                self.remove(entry)
                entry.end("stopped")

    def start_due(self) -> None:
        """Start the agents of the runs whose turn has come."""
        for path in list(self.waiting):
            while path in self.waiting:
                series, runs = self.series[path], self.waiting[path]
                position = min(runs)  # those after it wait at least as long
                if not series.has_room(position):
                    break
                series.begun[position] = runs[position][0].run_dir
                for entry in list(runs[position]):
                    self.remove(entry)
                    self.begin(entry)
        if not self.waiting:
            self.children += self.parents.close()

    def begin(self, entry: Entry, cold: bool = False) -> None:
        """Have the agent of an entry forked, or start it; `begun` hears of it."""
        forked: tuple[Parent, socket.socket] | None = None
        if not cold and (self.waiting or self.parents.by_environment):  # for one alone, a parent would not pay
            with suppress(OSError):  # then it starts cold
                forked = self.parents.fork(entry, plan_of(entry.folder))
        if forked:
            parent, talk = forked
            output = talk.detach()
        else:
            parent = None
            try:
                child = entry.begin(self.program, preexec_fn=self.prepare)
            except (OSError, subprocess.SubprocessError) as error:
                return entry.end("not started", CANNOT_START, "cannot start its agent: %s" % error)
            self.children.append(child)
            assert child.stdout is not None
            with child.stdout:
                output = os.dup(child.stdout.fileno())
        self.starting[output] = entry
        self.events.register(output, selectors.EVENT_READ, lambda: self.begun(output, parent))

    def begun(self, output: int, parent: Parent | None) -> None:
        """Let go of an entry whose agent says that it runs, or cannot; a forked one closes this when it ends.

        Args:
            output: the number of the pipe or socket.
            parent: what the agent was forked from.
        """
        line = os.read(output, 4096).decode(errors="replace").strip()
        entry = self.starting.pop(output, None)
        if not line:
            self.events.unregister(output)
            os.close(output)
            self.ended = time.monotonic()
        if entry is None:
            return
        if line == "ready" or line.startswith("already"):
            entry.let_go()
            if parent:
                parent.useful = True
        elif not line and parent:  # the parent has ended before it could fork, or the agent was killed
            self.begin(entry, cold=True) if entry.is_ours else entry.let_go()
        else:
            entry.end("not started", CANNOT_START, line or "its agent ended at once: see the log")


def packed_program() -> IO[bytes]:
    """Return this program as a file without a name, which python runs as /proc/self/fd/NUMBER; named on macOS.

    Whoever edits or removes the folder meanwhile changes nothing for those who wait.
    """
    file = tempfile.TemporaryFile() if HAS_PROC else tempfile.NamedTemporaryFile(prefix="kuiper-")
    with zipfile.ZipFile(file, "w") as archive:
        for name in sorted(os.listdir(PROGRAM)):
            if name.endswith(".py"):
                with open(os.path.join(PROGRAM, name), "rb") as source:
                    archive.writestr(name, source.read())
    file.flush()
    return file


def queue_command(words: list[str]) -> int:
    """Be the queue NAME; returns at once where there is one of that name."""
    door = take(words[0])
    if door is None:  # another one was faster
        return 0
    queue = Queue(door)
    woken, wakes = socket.socketpair()
    wakes.setblocking(False)
    woken.setblocking(False)
    signal.set_wakeup_fd(wakes.fileno(), warn_on_full_buffer=False)

    def asked(number: int, _: object) -> None:
        queue.look_for_stops = queue.look_for_stops or number == signal.SIGTERM

    signal.signal(signal.SIGTERM, asked)
    signal.signal(signal.SIGCHLD, asked)  # an agent has ended: it may be the turn of the next one
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    queue.events.register(woken, selectors.EVENT_READ, lambda: woken.recv(4096))
    door.listen(BACKLOG)
    queue.run()
    return 0


class Entry:
    """A process that waits; whoever makes one takes its folder in hand.

    Args:
        folder: of the process.
        env: the environment that its agent will get.

    Attributes:
        series: the path of its series.json.
        position: of its run there.

    Raises:
        Taken: somebody has the folder in hand, or the process has ended.
        OSError: none of its ports is free, or its folder cannot be written to.
    """

    def __init__(self, folder: str, env: dict[str, str]) -> None:
        self.folder, self.env = folder, env
        with claim(folder) as lock:
            plan = plan_of(folder)
            make_room(folder)
            with open(os.path.join(folder, "log"), "ab"):  # its agent will need it
                pass
            self.handed: dict[str, Any] = dict(kept(folder, plan), queue=myself())
            try:
                self.publish(plan)
                sign(lock, queued=True)
            except OSError:
                self.let_go()
                raise
        self.run_dir = os.path.dirname(folder)
        self.series: str = sys.intern(plan["series"]["file"])
        self.position: int = plan["series"]["position"]

    @property
    def stop_asked(self) -> bool:
        """True if it is to be stopped; exit.json is there if that could not be asked, as its disk is full."""
        return any(os.path.exists(os.path.join(self.folder, name)) for name in ("stop", "exit.json"))

    @property
    def is_ours(self) -> bool:
        """True while no agent has taken its folder over from this queue."""
        return same(in_hand(self.folder), self.handed["queue"])

    def publish(self, plan: dict[str, Any]) -> None:
        """Write endpoint.json of a process that listens: others connect to it while it still waits."""
        number = self.handed["listener"]
        if number is not None:
            with socket.socket(fileno=os.dup(number)) as listener:
                port = listener.getsockname()[1]
            write(os.path.join(self.folder, "endpoint.json"), {"host": plan["listen"]["host"], "port": port})

    def begin(self, program: IO[bytes], **more: Any) -> subprocess.Popen[bytes]:
        """Start its agent and hand over what was kept for it.

        Args:
            program: the file that is run.
            more: for Popen.
        """
        handed = [number for number in (program.fileno(), self.handed["listener"]) if number is not None]
        if HAS_PROC:
            path = "/proc/self/fd/%d" % program.fileno()
        else:  # macOS removes temporary files that have not been used for some days
            path = program.name if os.path.exists(program.name) else PROGRAM
        child = agent_of(self.folder, plan_of(self.folder), self.env, path, handed=True, pass_fds=handed, **more)
        assert child.stdin is not None
        with child.stdin:
            try:
                child.stdin.write(json.dumps(self.handed).encode())
                child.stdin.flush()
            except BrokenPipeError:  # it has ended at once, which its output tells
                pass
        return child

    def end(self, reason: str, code: int | None = None, error: str | None = None) -> None:
        """Write how the process has ended, which never ran."""
        self.let_go()
        lock = os.path.join(self.folder, "agent.lock")  # it names the queue, which lives on
        try:
            if not os.path.exists(os.path.join(self.folder, "exit.json")):
                write_end(self.folder, reason, code, error, tries=1)
        except OSError as failure:  # the folder was removed, or its disk is full for good
            say("cannot end %s: %s" % (self.folder, failure))
        if os.path.exists(lock):
            os.unlink(lock)

    def withdraw(self) -> None:
        """Leave the folder as it was staged, with its secrets, in nobody's hand.

        Raises:
            OSError: they cannot be written; it waits on.
        """
        if self.handed["secrets"]:
            path = os.path.join(self.folder, "secrets.json")
            write_bytes(path, json.dumps(self.handed["secrets"]).encode(), 0o600)
        os.truncate(os.path.join(self.folder, "agent.lock"), 0)  # the file stays: others may be about to lock it
        self.let_go()

    def let_go(self) -> None:
        """Close the socket that was kept for it: now its agent has it, or nobody."""
        if self.handed["listener"] is not None:
            os.close(self.handed["listener"])
