"""The queue of a host: one process in which the runs of submits wait for their turn.

It starts the agent of each entry, in the order of submission, once the entry's series has room, the host has memory for
it (see host_memory.py), and its run has its GPUs (see admission.py). Until then, the entry's agent.lock names the
queue. So if the queue is killed or the host reboots, its entries count as lost, like a process whose agent died, and
nothing starts them a second time.

SIGTERM only makes the queue look for entries with a `stop` file. It exits when it is empty and keeps no parent warm.
"""

from __future__ import annotations

import fcntl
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
from functools import partial
from typing import IO

from .admission import Ticket, next_run
from .cards import key_of
from .files import has, remove, say, write
from .folders import (
    Series,
    Taken,
    claim,
    markers_of,
    owner,
    read_order,
    refusal,
    reserve_space,
    show_waiting,
    sign,
    take_resources,
    write_end,
)
from .host_memory import host_claim, host_obstacle, study_of
from .peaks import Peaks
from .ports import BACKLOG
from .processes import HAS_PROC, allow_more_files, myself, same
from .protocol import (
    CANNOT_START,
    FIXED,
    NOT_WAITING,
    PROGRAM,
    READY,
    WAITING,
    WITHDRAWN,
    Handover,
    QueueRequest,
    Reply,
    parse_reply,
)
from .queue_client import TIMEOUT, address, check_peer, read_all
from .start import block_signals, spawn_agent
from .warm import Parent, can_fork

TICK, FAST_TICK, FAST_SECONDS = 0.5, 0.002, 0.1
"""Seconds between checks for room. For `FAST_SECONDS` after an agent has ended, `FAST_TICK` applies."""
STOP_TICK, STOP_TICK_PER_ENTRY = 2.0, 0.02
"""Seconds between searches for `stop` files without a signal: the minimum, and the time per entry."""
REQUEST_SECONDS = 5.0
WARM_SECONDS = 20.0
"""Seconds for which the queue stays after starting a run with `keep_warm`. Longer runs gain little from a fork."""


class Entry:
    """A waiting process. Creating the entry makes the queue the owner of its folder.

    Raises:
        Taken: the folder has an owner, or the process has ended.
        OSError: none of its ports is free, or its folder is not writable.
    """

    def __init__(self, folder: str, env: dict[str, str]) -> None:
        self.folder, self.env = folder, env
        with claim(folder) as lock:
            order = read_order(folder)
            reserve_space(folder)
            open(os.path.join(folder, "log"), "ab").close()  # creating it later could fail on a full disk
            self.handover: Handover = {**take_resources(folder, order), "queue": myself()}
            self.listener, listen = self.handover["listener"], order.get("listen")
            self.ticket: Ticket | None = None
            self._held: list[socket.socket] = []
            try:
                remove(folder, WAITING)
                self.ticket = Ticket(folder, order, env, self.handover) if order.get("gpu") else None
                if listen and self.listener is not None:  # others connect while the process still waits
                    with socket.socket(fileno=os.dup(self.listener)) as listener:
                        port = listener.getsockname()[1]
                    write(os.path.join(folder, "endpoint.json"), {"host": listen["host"], "port": port})
                sign(lock, queued=True)
            except OSError:
                self.close()
                raise
        # A single job waits here for its GPUs, or runs in an allocation. It is a series of its own.
        place = order.get("series") or {"file": os.path.join(os.path.dirname(folder), "series.json"), "position": 0}
        self.series, self.position = sys.intern(place["file"]), place["position"]
        self.keeps_warm = bool(order.get("keep_warm")) and can_fork(order)
        self._memory, self._study, self._key = order.get("memory"), study_of(folder, order), key_of(markers_of(order))
        self._reason = ""

    def has_memory(self, peaks: Peaks) -> bool:
        """Look up the peak of comparable jobs, and return True if the host has room for that beside its study."""
        if self._memory is None or not (self._study or self.ticket):
            return True
        peak = peaks.of(self.folder, self._memory)
        self.handover["peak"] = list(peak)
        if not self._study:
            return True
        reason = host_obstacle(host_claim(self._study, self._key, peak.host or 0), self._memory["sharing"] != FIXED)
        if reason and reason != self._reason:
            show_waiting(self.folder, reason)
        self._reason = reason
        return not reason

    def claim_memory(self) -> None:
        """Set the host's memory aside for a job of a study, until its agent does that."""
        if self._study:
            with suppress(OSError):  # A sandbox may forbid these sockets.
                self._held.append(host_claim(self._study, self._key, self.handover["peak"][1] or 0).hold())

    def end(self, reason: str, code: int | None = None, error: str | None = None) -> None:
        """Write exit.json of a process that never ran, and give up its folder."""
        self.close()
        try:
            if not has(self.folder, "exit.json"):
                write_end(self.folder, reason, code, error, tries=1)
        except OSError as failure:  # the folder was removed, or the disk is full
            say("cannot end %s: %s" % (self.folder, failure))
        remove(self.folder, "agent.lock")  # it names the queue, which stays alive

    def withdraw(self) -> None:
        """Restore the folder as it was staged. After an OSError, the entry still waits."""
        if self.handover["secrets"]:
            write(os.path.join(self.folder, "secrets.json"), self.handover["secrets"], mode=0o600)
        os.truncate(os.path.join(self.folder, "agent.lock"), 0)  # the file stays: others may be about to lock it
        self.close()

    def close(self) -> None:
        """Close the queue's copy of the listening socket, and of the claims."""
        for held in self._held:
            held.close()
        if self.ticket:
            self.ticket.close()
        if self.listener is not None:
            os.close(self.listener)


class Queue:
    """The entries of this host.

    Attributes:
        waiting: entries by the path of their series.json and the position of their run.
        starting: entries whose agent has not replied yet, by the file descriptor of the reply.
        parents: the processes that agents are forked from, by everything that a fork inherits.
    """

    def __init__(self, server: socket.socket) -> None:
        self.waiting: dict[str, dict[int, list[Entry]]] = {}
        self.series: dict[str, Series] = {}
        self.starting: dict[int, Entry] = {}
        self.parents: dict[str, Parent] = {}
        self.peaks = Peaks()
        self.children: list[subprocess.Popen[bytes]] = []
        self.env: dict[str, str] = {}
        self.served = self.got_sigterm = False
        self.warm_until = 0.0
        self.last_stop_search, self.last_end = time.monotonic(), -FAST_SECONDS
        self.file_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        allow_more_files()  # entries may hold sockets
        self.program = _packed_program()
        self.server = server
        self.events = selectors.DefaultSelector()
        self.events.register(server, selectors.EVENT_READ, self._serve_request)

    def run(self) -> None:
        """Serve until the queue is empty."""
        deadline = time.monotonic() + TIMEOUT
        while self._has_work() or self.starting or (not self.served and time.monotonic() < deadline):
            for key, _ in self.events.select(FAST_TICK if time.monotonic() - self.last_end < FAST_SECONDS else TICK):
                key.data()
            self._end_stopped()
            self._start_due()
            self.children = [child for child in self.children if child.poll() is None]

    def _has_work(self) -> bool:
        """Tell if more processes are to be started, or may soon be."""
        return bool(self.waiting) or time.monotonic() < self.warm_until

    def _serve_request(self) -> None:
        connection, _ = self.server.accept()
        with connection, suppress(OSError, ValueError, KeyError):  # the client is gone, too slow, or not kuiper
            connection.settimeout(REQUEST_SECONDS)
            check_peer(connection)
            request: QueueRequest = json.loads(read_all(connection))
            self.served = True
            try:
                if "withdraw" in request:
                    entries = {entry.folder: entry for entry in self._entries()}
                    replies = [self._withdraw(entries.pop(folder, None)) for folder in request["withdraw"]]
                else:
                    self.env = self.env if self.env == request["env"] else request["env"]  # entries share one dict
                    replies = [self._add(folder) for folder in request["folders"]]
            finally:
                self.series = {path: Series(path, runs) for path, runs in self.waiting.items()}
            connection.sendall("".join(reply.line() + "\n" for reply in replies).encode())

    def _add(self, folder: str) -> Reply:
        try:
            entry = Entry(folder, self.env)
        except (Taken, OSError) as error:
            return refusal(folder, error)
        self.waiting.setdefault(entry.series, {}).setdefault(entry.position, []).append(entry)
        return Reply(READY)

    def _withdraw(self, entry: Entry | None) -> Reply:
        if entry is None:
            return Reply(NOT_WAITING)
        entry.withdraw()
        self._remove(entry)
        return Reply(WITHDRAWN)

    def _entries(self) -> list[Entry]:
        return [entry for runs in self.waiting.values() for run in runs.values() for entry in run]

    def _remove(self, entry: Entry) -> None:
        runs = self.waiting[entry.series]
        runs[entry.position].remove(entry)
        if not runs[entry.position]:
            del runs[entry.position]
        if not runs:
            del self.waiting[entry.series]

    def _end_stopped(self) -> None:
        """End the entries that were stopped. Without SIGTERM, the search runs only now and then."""
        waited = time.monotonic() - self.last_stop_search
        if not self.got_sigterm and (waited < STOP_TICK or waited < STOP_TICK_PER_ENTRY * len(self._entries())):
            return
        self.got_sigterm, self.last_stop_search = False, time.monotonic()
        for entry in self._entries():
            if has(entry.folder, "stop") or has(entry.folder, "exit.json"):  # on a full disk, `stop` may be missing
                self._remove(entry)
                entry.end("stopped")

    def _start_due(self) -> None:
        """Start the agents of the runs whose turn has come."""
        for path, runs in list(self.waiting.items()):
            while (position := next_run(runs, partial(self._has_room, path))) is not None:
                self.series[path].started[position] = os.path.dirname(runs[position][0].folder)
                for entry in list(runs[position]):
                    self._remove(entry)
                    self.peaks.follow(entry.folder)
                    entry.claim_memory()
                    self._start(entry)
        while self.parents and not self._has_work():
            _, parent = self.parents.popitem()
            parent.control.close()  # it exits after the forks that were requested
            self.children.append(parent.process)

    def _has_room(self, path: str, position: int) -> bool:
        """Tell if the cores and the memory of the host admit a run of a series."""
        entries = self.waiting[path][position]
        return self.series[path].has_room(position) and all(entry.has_memory(self.peaks) for entry in entries)

    def _start(self, entry: Entry, cold: bool = False) -> None:
        """Fork or start the agent of an entry. `_read_reply` takes over from there."""
        parent = output = None
        if entry.keeps_warm:
            self.warm_until = time.monotonic() + WARM_SECONDS
        if not cold and (self._has_work() or self.parents):  # a parent would not pay off for a single process
            with suppress(OSError):
                parent = self._parent_for(entry)
                output = parent.fork(entry.folder, entry.handover) if parent else None
        if output is None:
            try:
                parent, output = None, self._spawn(entry)
            except (OSError, subprocess.SubprocessError) as error:
                return entry.end("not started", CANNOT_START, "cannot start its agent: %s" % error)
        self.starting[output], self.last_end = entry, -FAST_SECONDS  # the room has been found
        self.events.register(output, selectors.EVENT_READ, lambda: self._read_reply(output, parent))

    def _parent_for(self, entry: Entry) -> Parent | None:
        """Find or start the parent to fork an entry from; None if the entry needs a cold start."""
        order = read_order(entry.folder)
        if not can_fork(order):
            return None
        inherited = [order["warm"], order.get("keep_warm"), order["argv"][0], order["cwd"], order.get("env"), entry.env]
        key = json.dumps(inherited, sort_keys=True)
        parent = self.parents.get(key)
        if parent and parent.process.poll() is None:
            return parent
        if parent and not parent.has_worked:  # another one would fail too
            return None
        self.parents[key] = Parent(entry.folder, order, entry.env, self.program.fileno(), self._prepare_child)
        return self.parents[key]

    def _spawn(self, entry: Entry) -> int:
        """Start the agent of an entry in a new interpreter, and return the file descriptor of its reply."""
        inherited = [number for number in (self.program.fileno(), entry.listener) if number is not None]
        if HAS_PROC:
            path = "/proc/self/fd/%d" % self.program.fileno()
        else:  # macOS removes temporary files that have not been used for some days
            path = self.program.name if has(self.program.name) else PROGRAM
        agent = spawn_agent(entry.folder, entry.env, path, True, pass_fds=inherited, preexec_fn=self._prepare_child)
        self.children.append(agent)
        assert agent.stdin is not None and agent.stdout is not None
        with suppress(BrokenPipeError), agent.stdin:  # if the agent has died, its empty reply says so
            agent.stdin.write(json.dumps(entry.handover).encode())
        with agent.stdout:
            return os.dup(agent.stdout.fileno())

    def _prepare_child(self) -> None:
        block_signals()
        resource.setrlimit(resource.RLIMIT_NOFILE, self.file_limit)

    def _read_reply(self, output: int, parent: Parent | None) -> None:
        """Handle the reply of an agent, or the end of its output. A forked agent keeps that open until it exits."""
        line = os.read(output, 1 << 16).decode(errors="replace").strip()
        entry, reply = self.starting.pop(output, None), parse_reply(line)
        if not line:
            self.events.unregister(output)
            os.close(output)
            self.last_end = time.monotonic()
        if entry is None:
            return
        if not reply.code:
            entry.close()
            if parent:
                parent.has_worked = True
        elif line or not parent:
            entry.end("not started", CANNOT_START, reply.text or "its agent ended at once: see the log")
        elif same(owner(entry.folder), entry.handover["queue"]):  # the parent ended before it could fork
            self._start(entry, cold=True)
        else:  # the forked agent was killed
            entry.close()


def _packed_program() -> IO[bytes]:
    """Zip the agent into a temporary file, so that editing or removing its folder does not affect waiting runs."""
    file = tempfile.TemporaryFile() if HAS_PROC else tempfile.NamedTemporaryFile(prefix="kuiper-")
    with zipfile.ZipFile(file, "w") as archive:
        for name in sorted(os.listdir(PROGRAM)):
            if name.endswith(".py"):
                with open(os.path.join(PROGRAM, name), "rb") as source:
                    archive.writestr(name, source.read())
    file.flush()
    return file


def queue_command(words: list[str]) -> int:
    """Run `queue NAME`. It returns at once if another queue has that name."""
    path, server = address(words[0]), socket.socket(socket.AF_UNIX)
    try:
        if not HAS_PROC:  # the socket file outlives its queue, so a lock decides who may replace it
            fcntl.flock(os.open(path + ".lock", os.O_RDWR | os.O_CREAT, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)
            remove(path)
        server.bind(path)
    except OSError:
        return 0
    queue = Queue(server)
    wakeup_reader, wakeup_writer = socket.socketpair()
    wakeup_reader.setblocking(False)
    wakeup_writer.setblocking(False)
    signal.set_wakeup_fd(wakeup_writer.fileno(), warn_on_full_buffer=False)
    queue.events.register(wakeup_reader, selectors.EVENT_READ, lambda: wakeup_reader.recv(4096))

    def on_signal(number: int, _: object) -> None:
        queue.got_sigterm |= number == signal.SIGTERM

    signal.signal(signal.SIGTERM, on_signal)
    signal.signal(signal.SIGCHLD, on_signal)  # an agent has ended, so there may be room
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    server.listen(BACKLOG)
    queue.run()
    return 0
