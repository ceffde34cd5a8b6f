"""Hold back the runs of a queue until they have GPUs on all of their hosts.

A waiting run claims nothing, so runs cannot block each other. The queues of its other hosts connect to the port of
rank 0, which its queue holds, and report whether their cards fit. Once all do, that queue opens a round in which each
host claims its cards. If all succeed, the processes start. Otherwise all claims are released, and another round
follows after a random pause.

A host that stays absent for `join_timeout` is not waited for. The job then starts and handles it as a lost process.
"""

from __future__ import annotations

import hashlib
import json
import os
import random
import select
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from .cards import NO_CARD, Claim, Reading, claims, key_of, place, usable
from .files import read, tail
from .folders import markers_of, show_waiting
from .host_memory import study_of
from .protocol import MEASURED, NO_GPU, GpuOrder, Handover, Order
from .survey import ask_smi, smi

MASK = "CUDA_VISIBLE_DEVICES"
READING_SECONDS, CONNECT_SECONDS, ROUND_SECONDS, PAUSE_SECONDS = 2.0, 2.0, 40.0, 3.0
MESSAGE_BYTES, REASON_LENGTH = 1 << 14, 400


class Link:
    """A connection between two queues. Each sends its state as a line of JSON whenever that changes.

    Attributes:
        state: the last state received that had the run's token.
        since: when it arrived, or when the connection was made.
    """

    def __init__(self, connection: socket.socket, token: str) -> None:
        connection.settimeout(CONNECT_SECONDS)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        self.connection, self._token = connection, token
        self.state: dict[str, Any] = {}
        self.since, self._sent, self._rest = time.monotonic(), "", b""

    def receive(self) -> bool:
        """Read what has arrived. Close the connection and return False if it has ended or is not from this run."""
        with suppress(OSError, ValueError, TypeError, KeyError):
            while _readable(self.connection.fileno()):
                data = self.connection.recv(MESSAGE_BYTES)
                *lines, self._rest = (self._rest + data).split(b"\n")
                if not data or len(self._rest) > MESSAGE_BYTES:
                    raise ValueError
                for line in lines:
                    if not line.startswith(self._token.encode()):
                        raise ValueError
                    self.state, self.since = json.loads(line[len(self._token) :]), time.monotonic()
            return True
        self.connection.close()
        return False

    def send(self, **state: Any) -> None:
        line = self._token + json.dumps(state) + "\n"
        if line != self._sent:
            self._sent = line
            with suppress(OSError):  # `receive` notices
                self.connection.sendall(line.encode())


def _readable(descriptor: int) -> bool:
    waiting = select.poll()
    waiting.register(descriptor, select.POLLIN)
    return bool(waiting.poll(0))


class Ticket:
    """The wait of one process for its GPU. The first ticket of a run on this host acts for all of them."""

    _reading: Reading
    _read_at = -READING_SECONDS

    def __init__(self, folder: str, order: Order, env: Mapping[str, str], handover: Handover) -> None:
        self.gpu: GpuOrder = order["gpu"]
        self._folder, self._handover, self._key = folder, handover, key_of(markers_of(order))
        self._study = study_of(folder, order) if self.gpu["alone"] else ""
        self._is_measured = "memory" in order and order["memory"]["sharing"] == MEASURED
        self._run_id, self._server = order["run_id"], order.get("server")
        self._patience = order.get("join_timeout", 60.0)
        self._mask = (order.get("env") or {}).get(MASK, self.gpu["mask"])
        self._mask = env.get(MASK) if self._mask is None else self._mask
        self._needs_card = bool(self.gpu["memory"] and "SLURM_JOB_ID" not in env and smi())
        self._held: list[socket.socket] = []
        self._links: list[Link] = []
        self._round, self._round_end, self._go, self._shown = 0, 0.0, False, ""
        self._complete_at: float | None = None
        self._fails_since: float | None = None

    def admit(self, run: Sequence[Ticket]) -> bool:
        """Take one step. Return True if the tickets of the run on this host have their cards, and it may start."""
        admitted, reason = self._follow(run) if self._server else self._lead(run)
        for ticket in () if admitted else run:
            ticket._show(reason)
        return admitted

    def close(self) -> None:
        """Release the claim, which the agent of a started process holds by now, and end all connections."""
        self._release([self])
        for link in self._links:
            link.connection.close()

    def _lead(self, run: Sequence[Ticket]) -> tuple[bool, str]:
        """Take a step on the host of rank 0."""
        now = time.monotonic()
        listener = next((one._handover["listener"] for one in run if os.path.basename(one._folder) == "ps"), None)
        while listener is not None and len(run) < self.gpu["processes"] and _readable(listener):
            try:
                with socket.socket(fileno=os.dup(listener)) as server:
                    self._links.append(Link(server.accept()[0], self._token()))
            except OSError:  # out of file descriptors
                break
        self._links = [link for link in self._links if link.receive() and (link.state or now < link.since + 10)]
        hosts = [link.state for link in self._links if link.state]
        complete = self._waited(len(run) + sum(host["processes"] for host in hosts) >= self.gpu["processes"])
        reasons = [host["reason"] for host in hosts if host["reason"]]
        if self._round and (reasons or not complete or now > self._round_end):
            self._release(run)
            self._round, self._round_end = 0, now + random.uniform(0, PAUSE_SECONDS)
        if not self._round:
            ready = complete and not reasons and now > self._round_end
            own = self._choose(run, claim=ready)
            reasons = [own, *reasons] if own else reasons
            if ready and not own:
                self._round, self._round_end = random.randrange(1, 1 << 30), now + ROUND_SECONDS
        go = bool(self._round) and all(host["round"] == self._round for host in hosts)
        for link in self._links:
            if link.state:
                link.send(round=self._round, go=go, reason="".join(reasons[:1]))
        return go, "".join(reasons[:1])

    def _follow(self, run: Sequence[Ticket]) -> tuple[bool, str]:
        """Take a step on another host."""
        links, self._links = self._links, [link for link in self._links if link.receive()]
        state = links[0].state if links else {}
        overdue = self._waited(bool(self._links)) and not self._links
        self._go |= bool(state.get("go"))
        if self._go or overdue:
            reason = "" if self._round else self._choose(run, claim=True)
            return not reason, reason
        in_time = self._links and time.monotonic() < links[0].since + ROUND_SECONDS  # rank 0's host may hang
        wanted, reason = state.get("round", 0) if in_time else 0, ""
        if not wanted or wanted != self._round:
            self._release(run)
            reason = self._choose(run, claim=bool(wanted))
            self._round = 0 if reason else wanted
        if not self._links and time.monotonic() > self._round_end:
            with suppress(OSError, TypeError):
                server = read(self._server or "")
                connection = socket.create_connection((server["host"], server["port"]), CONNECT_SECONDS)
                self._links = [Link(connection, self._token())]
            self._round_end = time.monotonic() + PAUSE_SECONDS
        for link in self._links:
            link.send(processes=len(run), round=self._round, reason=reason)
        return False, reason or state.get("reason", "")

    def _waited(self, complete: bool) -> bool:
        """Return True if all others are present, or some have been absent for `join_timeout`."""
        if complete or self._complete_at is None:
            self._complete_at = time.monotonic()
        return complete or time.monotonic() > self._complete_at + self._patience

    def _token(self) -> str:
        """Return a word that all hosts of the run know. With TLS nobody else does, as each run has its own CA."""
        return hashlib.sha256((self._run_id + tail(os.path.join(self._folder, "tls", "ca.pem"))).encode()).hexdigest()

    def _choose(self, run: Sequence[Ticket], claim: bool) -> str:
        """Choose the cards of a run, and claim them if asked to. Return "", or why the run has to wait."""
        needy = [ticket for ticket in run if ticket._needs_card for _ in range(ticket.gpu.get("cards", 1))]
        if not needy:
            return ""
        needy.sort(key=lambda ticket: os.path.basename(ticket._folder).startswith("ps"))  # workers choose first
        if time.monotonic() > Ticket._read_at + READING_SECONDS:
            Ticket._reading, Ticket._read_at = Reading(ask_smi), time.monotonic()
        waiting, before = "%s on %s: " % (NO_GPU, os.uname().nodename), claims()
        self._fails_since = (self._fails_since or time.monotonic()) if Ticket._reading.failed else None
        if self._fails_since and self.gpu["waits"] and time.monotonic() < self._fails_since + self._patience:
            return waiting + "nvidia-smi fails; if that lasts %g s, the job starts anyway" % self._patience
        cards = usable(Ticket._reading.cards(before, self._key), needy[0]._mask)
        if any((ticket.gpu["index"] or 0) >= len(cards) for ticket in needy):  # the process chooses, or says why not
            return ""
        siblings = {claim.key for claim in before if claim.uuid == self._study} - {self._key}
        of_study = {claim.uuid for claim in before if claim.key in siblings}
        placed = place(cards, [ticket._demand() for ticket in needy], of_study)
        if isinstance(placed, str):
            return (waiting + placed)[:REASON_LENGTH]
        own = [
            Claim(card["uuid"] if card else NO_CARD, os.getuid(), memory, one._key)
            for one, (card, memory) in zip(needy, placed)
        ]
        for ticket, one in zip(needy, own) if claim else ():
            ticket._held.append(one.hold())
            ticket._handover.setdefault("claims", []).append(list(one))
            ticket._handover["card_memory"] = min((card["total"] or 0 for card, _ in placed if card), default=0) or None
        # Of two queues that claim a card at the same time, at least one sees the other's claim here and gives way.
        if claim and {other.uuid for other in claims() - before - set(own)} & {one.uuid for one in own}:
            self._release(run)
            return waiting + "another job is choosing one"
        return ""

    def _demand(self) -> GpuOrder:
        """Return its order with the peak of comparable jobs, if that decides."""
        peak, _ = self._handover.get("peak", (None, None))
        return {**self.gpu, "memory": peak, "is_peak": True, "alone": False} if self._is_measured and peak else self.gpu

    def _release(self, run: Sequence[Ticket]) -> None:
        for ticket in run:
            while ticket._held:
                ticket._held.pop().close()
            ticket._handover.pop("claims", None)

    def _show(self, reason: str) -> None:
        """Record a new reason for `status`. The last one stays while the hosts agree on the start."""
        if reason and reason != self._shown:
            self._shown = reason
            show_waiting(self._folder, reason)


def next_run(runs: Mapping[int, Sequence[Any]], has_room: Callable[[int], bool]) -> int | None:
    """Return the position of the next run of a series that may start now, given the entries of its waiting runs.

    Runs start in order, except that a single process that waits for a named card does not hold up those of others.
    """
    tried = set()
    for position in sorted(runs):
        run = [entry.ticket for entry in runs[position] if entry.ticket]
        index = run[0].gpu["index"] if run and run[0].gpu["processes"] == 1 else None
        if index in tried:
            continue
        if not has_room(position):
            break
        if not run or run[0].admit(run):
            return position
        if index is None:
            break
        tried.add(index)
    return None
