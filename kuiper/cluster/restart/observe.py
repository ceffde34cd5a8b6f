"""Gather an `Observation` for `decide`: ask the hosts about runs, and probe spares and links where that matters."""

import time
from collections.abc import Sequence
from dataclasses import replace

from kuiper.agent import timeouts
from kuiper.agent.protocol import NAME_UNKNOWN, NOT_REACHED
from kuiper.cluster.hosts.connect import login_refusal
from kuiper.cluster.hosts.parallel import try_each
from kuiper.cluster.prepare.preflight import folder_problem
from kuiper.cluster.prepare.run_files import server_endpoint
from kuiper.cluster.restart.decide import fault_of
from kuiper.cluster.restart.health import FAILURES
from kuiper.cluster.restart.move import silent_hosts
from kuiper.cluster.restart.observation import Access, Observation, Run
from kuiper.cluster.restart.stored_spec import host_spec
from kuiper.cluster.runs import watch
from kuiper.cluster.runs.ledger import Job, is_alive
from kuiper.cluster.runs.recovery_record import is_restarting
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.runs.watch import Seen
from kuiper.results.early_end import is_held, is_paused
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec, Worker
from kuiper.spec.placement import PlacedProcess


def is_open(job: Job, status: JobStatus) -> bool:
    """Return True if a job may still need a recovery."""
    if not status.phase.is_recoverable or (job.scheduled and is_paused(status.early_end)):
        return False
    if status.state is not State.SUCCEEDED:
        return True
    is_here = job.processes[0].host == LOCAL or not status.evaluation
    is_complete = not status.degraded or (job.final is not None and State.LOST not in job.seen.values())
    return job.paths.setup.exists() and not (is_complete and (is_here or watch.has_results(job, status.evaluation)))


class Observer:
    """Observes runs and their hosts.

    Args:
        patience: seconds without a step after which a job's hosts are asked whether they reach its server.

    Attributes:
        addresses: of the hosts in the last observation.
    """

    def __init__(self, spares: Sequence[Worker], patience: float) -> None:
        self.addresses: dict[str, Address] = {}
        self._spares, self._patience = spares, patience
        self._specs: dict[tuple[str, int], Spec] = {}  # by run id and number of moves
        self._probes: dict[str, tuple[object, float, frozenset[str]]] = {}  # attempt and step, time, result

    def observe(self, pairs: Sequence[Seen], has_broken_hosts: bool) -> Observation:
        """Complete what a watcher has just seen of open jobs."""
        ended = [job for job, status in pairs if not status.processes]
        seen = [pair for pair in pairs if pair[1].processes]
        seen += (pair for pair in zip(ended, watch.observe(ended, detailed=True), strict=True) if is_open(*pair))
        runs = [self._run(job, status) for job, status in sorted(seen, key=lambda pair: pair[0].position)]
        asked = [(run, one) for run in runs for one in run.job.processes if one.host not in run.job.given_up]
        self.addresses = {one.host: run.job.host_run(one).address for run, one in asked}
        unreached = {one.host for run, one in asked if not run.status.processes[one.rank].reached}
        if any(_is_in_trouble(run) or (has_broken_hosts and is_held(run.status.early_end)) for run in runs):
            others: dict[str, Address] = {}
            for index, run in enumerate(runs):
                if not run.job.scheduled and run.job.paths.setup.exists():
                    spec = self.candidates(run.job)
                    hosts = list(dict.fromkeys(entry.host for entry in spec.worker_ips))
                    runs[index] = replace(run, candidates=hosts)
                    others |= {host: spec.address(host) for host in hosts if host not in self.addresses}
            unreached |= silent_hosts(others.values())
            self.addresses |= others
        access = dict.fromkeys(self.addresses, Access.ANSWERS)
        access |= {host: Access.REFUSED if login_refusal(self.addresses[host]) else Access.SILENT for host in unreached}
        return Observation(time.monotonic(), runs, access)

    def candidates(self, job: Job) -> Spec:
        """Return a job's spec with all hosts that it may use in `worker_ips`, spares first."""
        if (job.run_id, job.moves) not in self._specs:
            spec = host_spec(job)
            own = spec.worker_ips if spec.mode == "simulate" else [*spec.ps_ip, *spec.worker_ips]
            spares = [one for one in self._spares if one.host not in {entry.host for entry in own}]
            self._specs[job.run_id, job.moves] = replace(spec, worker_ips=[*spares, *own])
        return self._specs[job.run_id, job.moves]

    def _run(self, job: Job, status: JobStatus) -> Run:
        if job.stranded and job.paths.process(job.processes[0].name).metrics.exists():  # Its host cannot tell.
            status = replace(status, processes=(replace(status.processes[0], began=True), *status.processes[1:]))
        return Run(
            job,
            status,
            is_starting=is_alive(job.submitter),
            cut_off=self._cut_off(job, status),
            disk_problem=folder_problem(job.run_dir, len(job.processes)),
            is_restarting=is_restarting(job),
        )

    def _cut_off(self, job: Job, status: JobStatus) -> frozenset[str]:
        """Probe the links of a running job that makes no steps, and return the hosts that are cut off."""
        if status.state is not State.RUNNING or not status.reached or job.scheduled or job.stranded:
            self._probes.pop(job.run_id, None)
            return frozenset()
        place = job.resumes, status.processes[0].step
        if job.run_id not in self._probes or self._probes[job.run_id][0] != place:
            self._probes[job.run_id] = place, time.monotonic(), frozenset()
        if time.monotonic() >= self._probes[job.run_id][1] + self._patience:
            clients = {one.host: one for one in job.processes if server_endpoint(job, one)}
            codes = try_each(lambda process: _connect_from(job, process), clients.values())
            failed = [host for host, code in zip(clients, codes, strict=True) if code in (NOT_REACHED, NAME_UNKNOWN)]
            hosts = [job.processes[0].host] if len(failed) == len(clients) > 1 else failed
            self._probes[job.run_id] = place, time.monotonic(), frozenset(hosts)
        return self._probes[job.run_id][2]


def _is_in_trouble(run: Run) -> bool:
    processes = run.status.processes
    has_failures = len(processes[0].blamed) >= FAILURES or any(one.state is State.FAILED for one in processes)
    return bool(not run.status.reached or has_failures or run.cut_off or fault_of(run))


def _connect_from(job: Job, process: PlacedProcess) -> int:
    host = job.host(process)
    return host.run([host.python, "-I", host.agent, "reach", str(server_endpoint(job, process))], timeouts.START).code
