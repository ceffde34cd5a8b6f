"""Connect a process to the other processes of its job."""

import json
import socket
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from kuiper import registry
from kuiper._base.roles import SERVER, WORKER
from kuiper.algorithms.base import Algorithm, JobParts
from kuiper.attacks.adversary import Adversary
from kuiper.compat.keys import with_defaults
from kuiper.errors import Cause, JobFailed
from kuiper.link import Link
from kuiper.link.build import network_channels, network_link
from kuiper.link.placement import Placement
from kuiper.link.reduction import reduce_channels
from kuiper.link.transport.attendance import Attendance, FailurePolicy, Notify
from kuiper.link.transport.collective import CollectiveTransport, announcements
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.mesh.handshake import SIDE, Handshaker, Hello
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.link.transport.mesh.transport import MeshTransport
from kuiper.results.starting import WAITING, announce
from kuiper.runtime.build.settings import Settings
from kuiper.runtime.lost_hosts import LostHosts
from kuiper.runtime.pulse import Pulse
from kuiper.runtime.rollback import Rollback, mesh_name
from kuiper.runtime.run_data import RunData
from kuiper.runtime.silos import Coordinator, Member, Reports
from kuiper.runtime.start_plan import StartPlan


class Joining:
    """Builds the mesh of a process and joins it.

    Args:
        listener, queued: as for `Process`.

    Attributes:
        side: the connection over which clients report on their own data and scores, once it is made.
    """

    def __init__(
        self,
        config: Mapping[str, Any],
        run_dir: Path,
        rank: int,
        start: StartPlan,
        placement: Placement,
        data: RunData,
        pulse: Pulse,
        listener: socket.socket | None,
        queued: bool,
    ) -> None:
        self.side: Coordinator | Member | None = None
        self._config, self._conf, self._plan = config, with_defaults(config["conf"]), config["processes"]
        self._run_dir, self._rank, self._start, self._placement = run_dir, rank, start, placement
        self._data, self._pulse, self._listener, self._queued = data, pulse, listener, queued
        self._has_server = registry.has_server(self._conf["algorithm"])
        self._names = [process["name"] for process in self._plan]
        self._folder = run_dir / self._names[rank]
        self._tls = self._folder / "tls" if self._conf["security"] == "tls" else None
        self._lost_hosts = LostHosts(config, self._conf, self._folder, rank)

    def exchange_reports(self, own: Reports) -> Reports:
        """Return the reports on the data of all clients, given those of this process."""
        conf, about, timeout = self._conf, self._config["job"], float(self._conf["join_timeout"])
        if about["mode"] == "simulate":
            return self._data._completed(own)
        self.announce_waiting()
        handshaker = Handshaker(mesh_name(self._config), self._names, self._tls, silence=int(conf["silence"]))
        if self._rank:
            hello = Hello(self._rank, 0, handshaker.run, direction=SIDE)
            self.side = Member(handshaker.dial(0, *self._endpoint(), hello, timeout, self._queued))
            return self.side.exchange(own)
        assert self._listener is not None
        self.side = side = Coordinator(self._plan, timeout if conf["quorum"] or conf["deadline"] else None, self._pulse)
        self._lost_hosts.begin_waiting(self._listener.getsockname()[1])
        others = side.collect(self._listener, handshaker, registry.restarts(self._config), timeout, self._why_absent)
        reported = [rank for rank, one in enumerate(self._plan) if others.keys() & map(str, one["nodes"])]
        self._lost_hosts.joined(reported)
        reports = self._data._completed(own | others)
        side.share(reports)
        return reports

    def link(
        self,
        settings: Settings,
        job: JobParts,
        algorithm: Algorithm,
        adversary: Adversary,
        notify: Notify,
        rollback: Rollback,
    ) -> tuple[Link, Mesh]:
        """Build the link to the other processes, and its mesh, which is not connected yet."""
        conf, restarts = self._conf, registry.restarts(self._config)
        clock = settings.clock(job.learner.model.step.facts.compute_factor)
        collective = conf["transport"] == "collective"
        channels = network_channels(algorithm.channels, clock, algorithm.several_quorums)
        if collective:
            channels = announcements(channels)
        elif not self._has_server:
            for nth, width in enumerate(algorithm.reduced_widths):
                channels += reduce_channels(
                    width, len(self._placement.ranks(WORKER)), job.row_dtype, len(job.nodes), nth
                )
        patience, reassigns = float(conf["join_timeout"]), self._has_server and algorithm.reassigns
        start = self._start
        attempt = 0 if start.rolls_back and self._rank else start.restarts_used  # with 0 it cannot join a mesh twice
        retry, awaits = 0 if start.rolls_back else restarts, conf["clock"] == "virtual"
        failures = FailurePolicy(registry.tolerated(self._config), retry, patience, self._ended, reassigns, awaits)

        def report(event: str, **values: Any) -> None:
            notify(event, **values)
            if event in ("gone", "joined"):
                self._lost_hosts.update(mesh)

        mesh = Mesh(
            self._rank,
            self._names,
            channels,
            self._placement,
            Inbox(self._rank, Attendance(self._placement, self._names, report, failures), channels),
            mesh_name(self._config),
            self._tls,
            attempt,
            restarts,
            self._data.holding,
            int(settings.values.silence),
        )
        if start.recovers:
            mesh.on_end = partial(rollback.ended, mesh)
        if self._rank and reassigns:
            mesh.blocks[self._rank] = job.nodes.astype(np.uint32)  # it may get those of lost processes
        device, idle = job.theta.device, self._has_server and algorithm.stateful
        transport = CollectiveTransport(mesh, device) if collective else MeshTransport(mesh, device, idle)
        return network_link(transport, adversary, clock, algorithm.several_quorums), mesh

    def connect(self, mesh: Mesh) -> None:
        """Connect to the others. A process that does not join in time is lost; the gathers decide if that matters.

        Raises:
            HostError: rank 0 cannot be reached.
            DifferentData: a process holds another data set than rank 0.
            JobFailed: an earlier job has lost the host of a process, and the spec does not set `on_failure.tolerate`.
        """
        timeout = float(self._conf["join_timeout"])
        if self._listener is not None:
            mesh.accept(self._listener)
        if self._rank == 0:
            self._wait_for_others(mesh, timeout)
        else:
            mesh.join(*self._endpoint(), timeout, self._queued)
        if not self._has_server or len(self._placement.ranks(SERVER)) > 1:
            mesh.connect_all(timeout)

    def _wait_for_others(self, mesh: Mesh, timeout: float) -> None:
        def why_absent(rank: int) -> str:
            self._lost_hosts.joined(mesh.alive)
            return self._why_absent(rank)

        if self._listener is not None:
            self._lost_hosts.begin_waiting(self._listener.getsockname()[1])
        connected = mesh.wait_joined(timeout, why_absent)
        self._lost_hosts.joined(connected)
        self._data.require_same(mesh.different)
        self._data.keep()
        absent = sorted(set(range(1, len(self._plan))) - connected)
        for rank in absent:
            if (why := self._lost_hosts.why_absent(rank)) and registry.tolerated(self._config) is None:
                remedy = f"`kuiper resume {self._config['job']['run_id']}` restarts this job once the host is back"
                raise JobFailed(f"{self._names[rank]} {why}", remedy).because(Cause.QUORUM_LOST, [self._names[rank]])
        for rank in absent:
            mesh.handler.gone(rank, self._why_absent(rank) or f"did not join within {timeout:g} s")
        self._lost_hosts.update(mesh)

    def _ended(self, rank: int) -> str:
        """Describe how a process has ended for good; '' if it has not, or runs on another host."""
        try:
            end = json.loads((self._run_dir / self._names[rank] / "exit.json").read_bytes())
        except OSError, ValueError:
            return ""
        return f"ended by signal {end['signal']}" if end["signal"] else f"ended with exit code {end['code']}"

    def _why_absent(self, rank: int) -> str:
        return self._ended(rank) or self._lost_hosts.why_absent(rank)

    def announce_waiting(self) -> None:
        whom = "the other processes" if self._rank == 0 else self._plan[0]["name"]
        announce(self._folder, f"{WAITING} up to {self._conf['join_timeout']:g} s for {whom}")

    def _endpoint(self) -> tuple[str, int]:
        endpoint = json.loads((self._run_dir / "ps" / "endpoint.json").read_text())
        return endpoint["host"], endpoint["port"]
