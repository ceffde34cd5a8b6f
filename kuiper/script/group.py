"""The processes of a script job with several: they start together, and end together.

Each keeps a connection to rank 0, on which they exchange a few lines of JSON. The scripts communicate by themselves.
"""

import json
import math
import os
import select
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from kuiper.agent import files, ports, timeouts
from kuiper.agent.protocol import ENDPOINT, GPU, LISTENER
from kuiper.errors import Cause, JobFailed
from kuiper.record.atomic import write_json

_END_SECONDS = 30.0
_POLL, _MAX_MESSAGE = 0.05, 1 << 20


class Meeting(NamedTuple):
    """The facts on which the processes of an attempt have agreed.

    Attributes:
        attempt: a word that differs between attempts.
        address, port: MASTER_ADDR and MASTER_PORT.
        machines, cards: by rank, a name that processes on one machine share, and the UUID of a GPU or "".
        earlier: rank 0's `EarlierAttempts`.
    """

    attempt: str
    address: str
    port: int
    machines: list[str]
    cards: list[str]
    earlier: Sequence[Any]


class PeerFailed(JobFailed):
    """Another process of the job has failed or is gone."""

    is_final = False


class _Connection:
    def __init__(self, peer: socket.socket) -> None:
        self.socket, self._buffer = peer, b""
        peer.settimeout(_END_SECONDS)
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # A host that loses power closes nothing.
        for name, value in (("TCP_KEEPIDLE", 30), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 6)):
            if hasattr(socket, name):
                peer.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)

    def send(self, **message: Any) -> None:
        with suppress(OSError):  # `receive` notices.
            self.socket.sendall(json.dumps(message).encode() + b"\n")

    def receive(self, seconds: float | None = 0.0) -> dict[str, Any] | None:
        """Return the next message, or None if none arrives in time. A closed connection gives {"gone": True}."""
        with suppress(OSError, ValueError, TypeError):
            while b"\n" not in self._buffer:
                if not select.select([self.socket], [], [], seconds)[0]:
                    return None
                data = self.socket.recv(_MAX_MESSAGE)
                if not data or len(self._buffer) > _MAX_MESSAGE:
                    return {"gone": True}
                self._buffer += data
            line, _, self._buffer = self._buffer.partition(b"\n")
            return dict(json.loads(line))
        return {"gone": True}


class Group:
    """One process's view of the others.

    Attributes:
        cut_off_at: the monotonic time at which this process must end its script, once that of rank 0 has finished.
        is_cut_short: True if kuiper ends the script of rank 0 at a target, so that the other scripts may fail.
        has_continued: True once the script of rank 0 has continued an earlier attempt.
    """

    def __init__(self, config: Mapping[str, Any], run_dir: Path, rank: int) -> None:
        self._config, self._rank = config, rank
        self._names: list[str] = [process["name"] for process in config["processes"]]
        self._run_dir, self._endpoint = run_dir, run_dir / self._names[0] / "endpoint.json"
        self._patience: float = config["conf"]["join_timeout"]
        self._peers: dict[int, _Connection] = {}
        self._ended: dict[int, dict[str, Any]] = {}
        self.cut_off_at, self.is_cut_short, self.has_continued = math.inf, False, False
        self._listener = int(os.environ.pop(LISTENER, -1))
        self._hello = {
            "run_id": config["job"]["run_id"],
            "rank": rank,
            "machine": f"{config['processes'][rank]['host']} {os.uname().nodename}",
            "card": os.environ.get(GPU, ""),
        }

    def meet(self, earlier: Sequence[Any]) -> Meeting:
        """Wait for all processes, and agree on the address of rank 0's script."""
        self._peers, self._ended, self.cut_off_at, self.is_cut_short = {}, {}, math.inf, False
        if self._rank:
            self._connect(self._patience).send(**self._hello)
            return Meeting(*self._expect(0, "meeting"))
        with socket.socket(fileno=os.dup(self._listener)) as listener:
            endpoint = {"host": self._config["processes"][0]["host"], "port": listener.getsockname()[1]}
            endpoint |= json.loads(os.environ.get(ENDPOINT, "{}"))
            write_json(self._endpoint, endpoint)
            hellos = [self._hello, *self._admit(listener)]
        with ports.listen("", self._config["conf"]["ports"]) as free:
            port = free.getsockname()[1]
        machines, cards = [hello["machine"] for hello in hellos], [hello["card"] for hello in hellos]
        meeting = Meeting(os.urandom(8).hex(), endpoint["host"], port, machines, cards, earlier)
        for peer in self._peers.values():
            peer.send(meeting=meeting)
        return meeting

    def _connect(self, seconds: float) -> _Connection:
        deadline = time.monotonic() + seconds
        while True:
            try:
                endpoint = files.read(str(self._endpoint)) or {}
                self._peers[0] = _Connection(socket.create_connection((endpoint["host"], endpoint["port"]), 10))
                return self._peers[0]
            except (OSError, KeyError) as error:
                if time.monotonic() > deadline or isinstance(error, ConnectionRefusedError):
                    raise self._failure(0, f"cannot be reached: {error}") from None
                time.sleep(_POLL)

    def _admit(self, listener: socket.socket) -> list[dict[str, Any]]:
        """Accept a connection from every other process, and return their first messages by rank."""
        hellos: dict[int, dict[str, Any]] = {}
        unknown: list[_Connection] = []
        deadline = time.monotonic() + self._patience
        while missing := [rank for rank in range(1, len(self._names)) if rank not in hellos]:
            if listener in select.select([listener, *(each.socket for each in unknown)], [], [], _POLL)[0]:
                unknown.append(_Connection(listener.accept()[0]))
            for peer in list(unknown):
                if (hello := peer.receive()) is None:
                    continue
                unknown.remove(peer)
                if hello.get("run_id") != self._hello["run_id"] or hello.get("rank") not in missing:
                    peer.socket.close()  # a check that the port can be reached
                elif hello.get("failed"):
                    raise self._failure(hello["rank"], "has failed before its script started", is_final=True)
                elif peer.receive() is None:  # else it is left over from an earlier attempt
                    hellos[hello["rank"]], self._peers[hello["rank"]] = hello, peer
            for rank in missing:
                if self._is_here(rank) and (self._run_dir / self._names[rank] / "exit.json").exists():
                    raise self._failure(rank, "has ended before its script started", is_final=True)
            if time.monotonic() > deadline:
                raise self._failure(missing[0], f"has not started within join_timeout ({self._patience:g} s)")
        return [hellos[rank] for rank in sorted(hellos)]

    def _is_here(self, rank: int) -> bool:
        return bool(self._config["processes"][rank]["host"] == self._config["processes"][0]["host"])

    def report_absence(self) -> None:
        """Tell rank 0 that this process has ended for good, in case it still waits for it."""
        with suppress(PeerFailed):
            self._connect(0).send(**self._hello, failed=True)

    def wait_until_ready(self) -> None:
        """Return once every process has called this, so that all work folders are complete."""
        if self._rank:
            self._peers[0].send(ready=True)
        for rank in self._peers:
            self._expect(rank, "ready")
        for peer in () if self._rank else self._peers.values():
            peer.send(ready=True)

    def _expect(self, rank: int, key: str) -> Any:
        may_wait_for_port = (rank, key) == (0, "ready") and "fixed_ports" in self._config["job"]
        message = self._peers[rank].receive(None if may_wait_for_port else 2 * self._patience) or {}
        if key not in message:
            self._ended[rank] = message
            raise self._failure(rank, "has ended before the scripts started", message.get("final"))
        return message[key]

    def read_messages(self) -> None:
        """Take note of the messages that have arrived."""
        for rank, peer in self._peers.items():
            while rank not in self._ended and (message := peer.receive()) is not None:
                if "cut_short" in message:
                    self.cut_off_at = min(self.cut_off_at, time.monotonic() + timeouts.script_follows())
                    self.is_cut_short |= message["cut_short"]
                elif "continued" in message:
                    self.has_continued = True
                else:
                    self._ended[rank] = message

    def have_succeeded(self) -> bool:
        """Return True if all other scripts have succeeded. Does not wait.

        Raises:
            PeerFailed: another process has failed or is gone.
        """
        self.read_messages()
        for rank, message in self._ended.items():
            if not message.get("succeeded"):
                raise self._failure(rank, "is gone" if "gone" in message else "has failed", message.get("final"))
        return len(self._ended) == len(self._peers)

    def announce_continuation(self) -> None:
        """Tell the others that the script of rank 0 has continued an earlier attempt."""
        for peer in self._peers.values():
            peer.send(continued=True)

    def announce_finish(self, is_cut_short: bool) -> None:
        """Tell the others that the script of rank 0 has finished, or is about to be ended at a target."""
        for peer in self._peers.values():
            peer.send(cut_short=is_cut_short)

    def announce_end(self, has_succeeded: bool, is_final: bool) -> None:
        """Tell the others how this process's script has ended. `is_final` rules out another attempt."""
        for peer in self._peers.values():
            peer.send(succeeded=has_succeeded, final=is_final)

    def leave(self, begins_again: bool) -> bool:
        """Wait until all scripts have ended, or have had the time to. Return True if all begin again.

        They do if rank 0 asks for it, unless a process is gone.
        """
        deadline = time.monotonic() + timeouts.script_follows() + _END_SECONDS
        last = {} if self._rank else dict(self._ended)
        for rank, peer in self._peers.items():
            while rank not in last:  # Rank 0 sends the last message.
                message = peer.receive(max(0.0, deadline - time.monotonic())) or {"gone": True}
                if "gone" in message or ("again" if self._rank else "succeeded") in message:
                    last[rank] = message
        begins_again &= not any("gone" in each for each in last.values())
        for peer in self._peers.values():
            peer.send(again=begins_again)
            peer.socket.close()
        return begins_again or any(each.get("again") for each in last.values())

    def _failure(self, rank: int, what: str, is_final: Any = False) -> PeerFailed:
        error = PeerFailed(f"{self._names[rank]} {what}", "see `kuiper logs JOB`")
        error.is_final = bool(is_final)
        return error.because(Cause.QUORUM_LOST if rank else Cause.SERVER_GONE, [self._names[rank]])
