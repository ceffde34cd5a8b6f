"""The hosts that earlier jobs of a study have lost, so that later jobs do not wait for them in vain.

A reboot empties the queue of a host, so its processes of all later jobs never start. Rank 0 cannot see that queue.
Instead, it notes each host that it loses beside series.json, where rank 0 of the next job finds it. A host whose queue
is intact has started the next process at the time of the loss.
"""

import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from kuiper.agent import files, timeouts
from kuiper.agent.ports import is_refused
from kuiper.link.transport.attendance import FAILED
from kuiper.link.transport.mesh.peers import Mesh

_PROBE_SECONDS = 1.0


class LostHosts:
    """Does nothing except on rank 0 of a job that has waited in its hosts' queues, and has no `recover`.

    Args:
        conf: job_conf with its defaults.
        folder: of this process.
    """

    def __init__(self, config: Mapping[str, Any], conf: Mapping[str, Any], folder: Path, rank: int) -> None:
        self._hosts: list[str] = [process["host"] for process in config["processes"]]
        self._silence, self._timeout = float(conf["silence"]), float(conf["join_timeout"])
        self._order, self._began = folder / "agent.json", (files.read(str(folder), "proc.json") or {}).get("started", 0)
        self._notes: dict[str, Path] = {}
        self._is_waiting = False
        self._joined: set[str] = set()
        self._given_up: set[str] = set()
        place = (files.read(str(self._order)) or {}).get("series")
        if place and rank == 0 and not (config["job"].get("recover") or config["job"].get("launcher")):
            others = set(self._hosts) - {self._hosts[0]}
            self._notes = {host: Path(place["file"]).with_name(f"lost-{quote(host, '')}.json") for host in others}

    def update(self, mesh: Mesh) -> None:
        """Note the hosts whose processes are all lost, and forget those that take part."""
        for host, path in self._notes.items():
            ranks = [rank for rank, name in enumerate(self._hosts) if name == host]
            reasons = [mesh.handler.attendance.lost().get(rank) for rank in ranks]
            is_lost = all(reason not in (None, FAILED) for reason in reasons)  # Only a live host reports an error.
            with suppress(OSError):
                if any(rank in mesh.alive and not reason for rank, reason in zip(ranks, reasons, strict=True)):
                    path.unlink(missing_ok=True)
                elif is_lost and not (mesh.is_stopping or self._loss(host)):
                    files.write(str(path), {"time": time.time(), "address": mesh.hosts.get(ranks[0], host)})

    def _loss(self, host: str) -> dict[str, Any] | None:
        """Return the note on a host, unless this job was queued after that loss."""
        loss: dict[str, Any] | None = files.read(str(self._notes[host]))
        return loss if loss and loss["time"] > self._order.stat().st_mtime else None

    def begin_waiting(self, port: int) -> None:
        """Start the time that the lost hosts have to join. The port is that of rank 0."""
        for host in () if self._is_waiting else self._notes:
            if loss := self._loss(host):
                threading.Thread(target=self._await, args=(host, loss, port), daemon=True).start()
        self._is_waiting = True

    def _await(self, host: str, loss: Mapping[str, Any], port: int) -> None:
        # Its process may take twice as long to start as this one has.
        deadline = loss["time"] + 2 * (time.time() - self._began) + self._silence
        latest = loss["time"] + self._timeout
        # While the host is silent, it may only be cut off, and its process may still try to join.
        while host not in self._joined and time.time() < latest and not is_refused(loss["address"], port):
            time.sleep(_PROBE_SECONDS)
            deadline = max(deadline, time.time() + self._silence)
        time.sleep(max(timeouts.LATE_JOINERS, min(deadline, latest) - time.time()))
        self._given_up.add(host)

    def joined(self, ranks: Iterable[int]) -> None:
        """Give the hosts of some processes that have joined the full `join_timeout` for their others."""
        self._joined.update(self._hosts[rank] for rank in ranks)

    def why_absent(self, rank: int) -> str:
        """Return why a process will not join; "" while it may."""
        host = self._hosts[rank]
        is_lost = host in self._given_up - self._joined
        return f"has not started since an earlier job lost {host}" if is_lost else ""
