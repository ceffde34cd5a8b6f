"""Balance a running study: a host with no waiting jobs takes over some from another host.

Hosts do not know each other, so the command that follows the study does this. A job that has started never moves.

A job's record names the one host that may start it, and starting it there twice has no further effect. A move records
the mover and the new host, withdraws the job from the old queue, writes its files on the new host, records that host,
and starts the job. If the mover dies in between, the next status request starts the job on the recorded host.
"""

import json
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from kuiper._base.grouping import grouped
from kuiper.agent import timeouts
from kuiper.agent.protocol import NO_GPU, NO_MEMORY, Order, SeriesPlace, Withdrawn
from kuiper.agent.slurm import RESUME
from kuiper.cluster.files import names_locked
from kuiper.cluster.hosts.parallel import in_batches, in_parallel
from kuiper.cluster.prepare.attempt import attempt_files
from kuiper.cluster.prepare.code import Lease
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.run_files import File, write_files
from kuiper.cluster.progress import silent
from kuiper.cluster.restart.earlier_run import code_folders, read_orders, record_of
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.ledger import HostRun, Job, config_of, is_alive, myself
from kuiper.cluster.runs.start import start_agents
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.errors import KuiperError
from kuiper.script.start import AGENT_PYTHON

OF_HOST = "PYTHONPATH", "CUDA_VISIBLE_DEVICES", AGENT_PYTHON
"""Environment variables that depend on the host."""


@dataclass
class Load:
    """The jobs of one submit on one host, and how many may run there at once.

    Attributes:
        is_full: a job waits there for a GPU or for memory.
        fit: how many have run at once while it was full; 0 if it never was.
    """

    at_once: int = 0
    waiting: list[Job] = field(default_factory=list)
    running: list[Job] = field(default_factory=list)
    succeeded: list[Job] = field(default_factory=list)
    failed: int = 0
    reached: bool = True
    is_full: bool = False
    fit: int = 0

    @property
    def room(self) -> int:
        """The number of jobs that this host can take over now.

        It is 0 until more of its own jobs have succeeded than failed. A host on which jobs fail at once would otherwise
        drain the whole study.
        """
        is_able = self.reached and not self.waiting and len(self.succeeded) > self.failed
        return max(0, (self.fit or self.at_once) - len(self.running)) if is_able else 0


class Balancer:
    """Observes studies, and moves waiting jobs to idle hosts.

    Attributes:
        unfit: hosts that take no further part, because a move to or from them has failed.
    """

    def __init__(self) -> None:
        self.unfit: set[str] = set()
        self._fits = Counter[tuple[str, str]]()

    def observe(self, jobs: Sequence[Job], detailed: bool = False) -> list[JobStatus]:
        """Observe jobs as `watch.observe` does, after moving those that another host can start sooner."""
        statuses = watch.observe(jobs, detailed)
        movable = (index for index, job in enumerate(jobs) if job.movable)
        submits = grouped(movable, lambda index: (jobs[index].lock, jobs[index].run_id.rpartition("-")[0]))
        moved = False
        for (lock, _), own in submits.items():
            if self._due([jobs[index] for index in own], [statuses[index] for index in own]):
                with suppress(KuiperError), names_locked({lock}):  # a failed move leaves the job on one host
                    moved |= self.balance([jobs[index] for index in own])
        return watch.observe(jobs, detailed) if moved else statuses

    def balance(self, jobs: Sequence[Job]) -> bool:
        """Balance the jobs of one submit, whose study must be locked. Return True if anything changed."""
        moved = False
        while act := self._due(jobs, watch.observe(jobs)):
            act()
            moved = True
        return moved

    def _due(self, jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> Callable[[], None] | None:
        """Return the next action, or None if the jobs are balanced."""
        if any(is_alive(job.submitter) for job in jobs):
            return None
        if left := [job for job in jobs if _left_by_mover(job)]:
            return partial(start_again, left)
        loads = loads_of(jobs, statuses)
        for host, load in loads.items():  # Otherwise full hosts would take the same jobs from each other for ever.
            place = jobs[0].lock, host
            if load.is_full:
                self._fits[place] = max(self._fits[place], len(load.running), 1)
            load.fit = min(self._fits[place], load.at_once)
        able = {host: load for host, load in loads.items() if load.reached and host not in self.unfit}
        free = next((host for host, load in able.items() if load.room), None)
        busiest = max(able, key=lambda host: len(able[host].waiting), default=None)
        if free is None or busiest is None or not able[busiest].waiting:
            return None
        return partial(self._take, free, busiest, able)

    def _take(self, free: str, busiest: str, loads: Mapping[str, Load]) -> None:
        """Move half of the jobs that wait on `busiest`, and at least as many as `free` can start at once."""
        waiting = loads[busiest].waiting
        count = max(loads[free].room, (len(waiting) + 1) // 2)
        try:
            moved = move(waiting[-count:], loads[free])
        except KuiperError:
            self.unfit.add(free)
            raise
        if not moved:  # all have begun, or its queue is of another version
            self.unfit.add(busiest)


def loads_of(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> dict[str, Load]:
    """Group the jobs of a submit by host and state."""
    loads: dict[str, Load] = {}
    for job, status in zip(jobs, statuses, strict=True):
        load = loads.setdefault(job.processes[0].host, Load())
        load.at_once = max(load.at_once, job.at_once)
        load.reached &= status.reached
        if status.state is State.QUEUED and status.processes[0].step is status.processes[0].checkpoint is None:
            load.waiting.append(job)
            load.is_full |= status.reason.startswith((NO_GPU, NO_MEMORY))
        elif not status.state.final:
            load.running.append(job)
        elif status.state is State.SUCCEEDED or (status.early_end and status.evaluation):  # the runs of a search pause
            load.succeeded.append(job)
        else:
            load.failed += status.state is State.FAILED
    return loads


def _left_by_mover(job: Job) -> bool:
    """Return True if a job is staged but in no queue, because the command that moved it has died."""
    lost = job.final is None or job.final["state"] == State.LOST
    return len(job.host_runs) > 1 and lost and job.seen.get(job.processes[0].name) == State.STAGED


def start_again(jobs: Sequence[Job]) -> None:
    """Start jobs on their recorded hosts. Jobs that are queued or running are left alone.

    Raises:
        KuiperError: one does not start.
    """
    ledger.update(jobs, final=None)
    for own in grouped(jobs, lambda job: job.processes[0].host).values():
        start_agents([(job, job.processes[0]) for job in own], silent)


def move(jobs: Sequence[Job], load: Load) -> bool:
    """Move the jobs that have not started yet to the host with this load, and return True if there were any.

    Raises:
        KuiperError: the move failed. Each job is then on exactly one of the two hosts.
    """
    slots = load.succeeded[-load.at_once :]  # their devices are free, or will be next
    slot_orders, orders = in_parallel(_order, slots), in_parallel(_order, jobs)
    placed = [config_of(job)["processes"] for job in slots]
    configs = {job.run_id: config_of(job) for job in jobs}
    with Lease() as lease:
        [code] = code_folders(slots[0], {slots[0].processes[0].name: slot_orders[0]}, lease).values()
        there = PreparedHost.of_run(slots[0].host_runs[0], code)
        for job in jobs:
            own = HostRun(there.address, there.run_dir(job.run_dir))
            job.host_runs = [*job.host_runs, *([] if own in job.host_runs else [own])]
        ledger.update(jobs, submitter=myself())
        try:
            runs = [job.host_runs[0].run_dir for job in load.running]
            series, files = "", []
            moved: list[Job] = []
            taken = withdrawn(list(zip(jobs, orders, strict=True)))
            for job, order in taken:
                number = len(moved) % len(slots)
                own = HostRun(there.address, there.run_dir(job.run_dir))
                series = series or f"{own.run_dir}/series.json"
                turn: SeriesPlace = {"file": series, "position": len(runs)}
                config = {**configs[job.run_id], "processes": placed[number]}
                renewed: Order = {**_at(order, slot_orders[number]), "series": turn}
                new = replace(job, processes=slots[number].processes, host_runs=[own], at_once=load.at_once)
                files += attempt_files(
                    new, config, {new.processes[0].name: renewed}, {there.address.host: there}, _secrets(job, order),
                    record_of(job), resumes=RESUME in order["argv"],
                )  # fmt: skip
                new.host_runs += [one for one in job.host_runs if one != own]
                runs.append(own.run_dir)
                moved.append(new)
            if moved:
                data = json.dumps({"at_once": load.at_once, "runs": runs, "since": time.time()}).encode()
                write_files([File(there.address, Path(series), data), *files], silent)
                ledger.update(moved)
                _forget_secrets([job for job, order in taken if order["secrets"]])
                start_again(moved)
        except BaseException:  # also Ctrl-C, after which no status request may follow
            ledger.follow_moves(jobs)
            start_again(jobs)
            raise
        finally:
            ledger.follow_moves(jobs)
            ledger.update(jobs, submitter=None)
    return bool(moved)


def withdrawn(jobs: Sequence[tuple[Job, Order]]) -> list[tuple[Job, Order]]:
    """Withdraw jobs from the queue of their host, and return those that had not started.

    Raises:
        HostError: it cannot be asked.
    """
    folders = {job.run_id: str(job.at(job.processes[0]).folder) for job, _ in jobs}
    host, taken = jobs[0][0].host(jobs[0][0].processes[0]), set()
    for some in in_batches(list(folders.values())):
        done = host.run([host.python, "-I", host.agent, "withdraw", *some], timeouts.START)
        answer: Withdrawn = done.checked(f"{host.name}: its queue cannot be asked").json()
        taken.update(answer["withdrawn"])
    return [(job, order) for job, order in jobs if folders[job.run_id] in taken]


def _order(job: Job) -> Order:
    """Read agent.json of the only process of a cell."""
    [order] = read_orders(job).values()
    return order


def _secrets(job: Job, order: Order) -> dict[str, str]:
    """Read the secrets of a cell at its host, where its queue has put them back."""
    path = job.at(job.processes[0]).secrets
    secrets: dict[str, str] = json.loads(job.host(job.processes[0]).get(path)) if order["secrets"] else {}
    return secrets


def _forget_secrets(jobs: Sequence[Job]) -> None:
    """Remove the secrets of cells from the host that they have left."""
    if jobs:
        paths = [str(job.at(job.processes[0]).secrets) for job in jobs]
        jobs[0].host(jobs[0].processes[0]).run(["rm", "-f", "--", *paths], timeouts.START)


def _at(order: Order, slot: Order) -> Order:
    """Return agent.json for another host: with the interpreter, folders and device of a process there."""
    env = {name: value for name, value in order["env"].items() if name not in OF_HOST}
    env |= {name: value for name, value in slot["env"].items() if name in OF_HOST}
    if "gpu" in slot:
        gpu = slot["gpu"]
        order = {**order, "gpu": {**order.get("gpu", gpu), "index": gpu["index"], "mask": gpu["mask"]}}
    elif "gpu" in order:
        order = {**order, "gpu": {**order["gpu"], "memory": 0}}
    return {**order, "argv": slot["argv"], "env": env, "cwd": slot["cwd"], "choose_python": slot["choose_python"]}
