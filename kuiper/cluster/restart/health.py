"""Find the hosts that answer over SSH, but on which jobs keep failing."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable

from kuiper.agent.protocol import NAME_UNKNOWN, NOT_REACHED
from kuiper.cluster.hosts.parallel import try_each
from kuiper.cluster.launchers.base import START_TIMEOUT
from kuiper.cluster.prepare.run_files import server_endpoint
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.errors import Cause
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import PlacedProcess

FAILURES = 2
"""Failures in a row after which a host is replaced."""
_CONSEQUENCES = {Cause.NONE, Cause.SERVER_GONE, Cause.QUORUM_LOST, Cause.TOO_MANY_BYZANTINE, Cause.NO_CHECKPOINT}
"""The causes with which a process ends because of another one."""


class HostHealth:
    """Counts the failures of each host since a job on it last wrote a checkpoint.

    Args:
        patience: seconds without a step after which a job's hosts are asked whether they reach its server.

    Attributes:
        checkpoints: by run id, the highest step at which the job has had a checkpoint.
    """

    def __init__(self, patience: float) -> None:
        self._patience = patience
        self._failures: Counter[str] = Counter()
        self.checkpoints: dict[str, int] = {}
        self._probes: dict[str, tuple[tuple[int, int | None], float]] = {}  # attempt and step; time of the next probe
        self._cut_off: dict[str, list[str]] = {}

    @property
    def sick(self) -> set[str]:
        """The hosts to replace. The submitter's machine is never one of them."""
        return {host for host, count in self._failures.items() if count >= FAILURES and host != LOCAL}

    def blame(self, hosts: Iterable[str]) -> None:
        """Count one failure for each of these hosts."""
        self._failures.update(set(hosts))

    def has_progressed(self, job: Job, status: JobStatus) -> bool:
        """Return True if a job has a newer checkpoint than ever before, and forget its hosts' failures if so."""
        if not (status.processes and status.reached):
            return False
        newest = status.processes[0].checkpoint or 0
        if newest <= self.checkpoints.setdefault(job.run_id, newest):
            return False
        self.checkpoints[job.run_id] = newest
        for process in job.processes:
            self._failures.pop(process.host, None)
        return True

    def trouble(self, job: Job, status: JobStatus) -> str:
        """Return why a job that runs or is queued should leave a host; "" if it need not."""
        if status.state not in (State.RUNNING, State.QUEUED):
            return ""
        own = self.sick.intersection(process.host for process in job.processes)
        if hosts := own & _restarted_by(job, status):
            return f"its processes on {', '.join(sorted(hosts))} keep failing"
        hosts = own.intersection(host for found in self._cut_off.values() for host in found)  # by any job's probe
        return f"{', '.join(sorted(hosts))} is cut off from its other processes" if hosts else ""

    def examine(self, job: Job, status: JobStatus) -> None:
        """Find the sick hosts of a running job: from its restarts, and if it makes no steps, by probing the network."""
        if status.state is not State.RUNNING or not status.reached or job.scheduled:
            self._cut_off.pop(job.run_id, None)
            return
        self._failures |= dict.fromkeys(_restarted_by(job, status), FAILURES)
        now, place = time.monotonic(), (job.resumes, status.processes[0].step)
        if self._probes.get(job.run_id, [None])[0] != place:
            self._cut_off.pop(job.run_id, None)
            self._probes[job.run_id] = place, now + self._patience
        if now < self._probes[job.run_id][1]:
            return
        clients = {one.host: one for one in job.processes if server_endpoint(job, one)}
        codes = try_each(lambda process: _connect_from(job, process), clients.values())
        failed = [host for host, code in zip(clients, codes, strict=True) if code in (NOT_REACHED, NAME_UNKNOWN)]
        hosts = [job.processes[0].host] if len(failed) == len(clients) > 1 else failed
        self._failures |= dict.fromkeys(hosts, FAILURES)
        self._cut_off[job.run_id] = hosts
        self._probes[job.run_id] = place, time.monotonic() + self._patience


def culprits(status: JobStatus) -> set[str]:
    """Return the host on which a job's failure began; none if it began on several."""
    hosts = {process.host for process in status.processes if process.cause not in _CONSEQUENCES}
    return hosts if len(hosts) == 1 else set()


def _restarted_by(job: Job, status: JobStatus) -> set[str]:
    """Return the host whose processes alone have caused the last restarts of a job, if there is one."""
    last = status.processes[0].blamed[-FAILURES:]
    hosts = {process.host for process in job.processes if any(process.name in names for names in last)}
    return hosts if len(hosts) == 1 and len(last) == FAILURES and all(last) else set()


def _connect_from(job: Job, process: PlacedProcess) -> int:
    host = job.host(process)
    return host.run([host.python, "-I", host.agent, "reach", str(server_endpoint(job, process))], START_TIMEOUT).code
