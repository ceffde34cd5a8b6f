"""The step of a `Watcher` that resumes interrupted jobs, and moves them away from dead and sick hosts.

Everything that it decides on is in the records of the jobs and on their hosts, so it can be killed at any moment. Only
the pauses, the counts of each host's failures and the time for which a host has been silent start again.
"""

from __future__ import annotations

import json
import math
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from kuiper.agent import processes
from kuiper.agent.protocol import Exit
from kuiper.cluster.credentials import secret_values
from kuiper.cluster.files import names_locked, read_json
from kuiper.cluster.progress import silent
from kuiper.cluster.restart.carry import Carrier
from kuiper.cluster.restart.changes import Changes
from kuiper.cluster.restart.health import HostHealth, culprits
from kuiper.cluster.restart.move import Choice, Move, move, silent_hosts, slots_of
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.restart.stored_spec import host_spec
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.ledger import Job, config_of, is_alive, unit_of
from kuiper.cluster.runs.states import GIVEN_UP, INTERRUPTED, JobStatus, State
from kuiper.cluster.runs.stop import end_old_processes, give_up, stop_remaining
from kuiper.cluster.runs.watch import Seen
from kuiper.errors import Cause, HostError, KuiperError, UsageError
from kuiper.files.early_end import is_held, is_paused
from kuiper.spec import hostfile
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec, Worker

PAUSE = 10.0
"""Seconds between two calls to a host that was given up."""
ATTEMPTS, PATIENCE, LEAST_PATIENCE = 5, 600.0, 10.0
BACKOFF = 2.0, 6.0, 20.0, 60.0, 180.0, 600.0
"""Seconds between the recoveries of a job that writes no new checkpoint. The last one repeats."""
NO_CHECKPOINT = "no checkpoint of it can be used"
ON_PURPOSE = ("limits.duration", "diverged at")
"""Parts of the texts of errors, for programs written against earlier releases. Decisions read `Cause` instead."""
_FINAL = {Cause.DURATION, Cause.DIVERGED, Cause.REPEATED}
"""The causes of failures that the spec asks for, or that would only happen again."""


class Recovery:
    """Recovers the jobs of a watcher; see `Step`.

    Args:
        spares: hosts to move to before those of `recover` and the remaining ones, each as a line of a host file.
        attempts: how often one job is recovered at most; by default as `recover` says.
        patience: seconds for which a host may be silent before it is given up; by default twice `recover.every`.

    Raises:
        KuiperError: a spare host is malformed, the jobs cannot be moved to one, or a secret is not set.
    """

    def __init__(
        self,
        jobs: Sequence[Job],
        spares: Sequence[str] = (),
        attempts: int | None = None,
        patience: float | None = None,
    ) -> None:
        self.busy = False
        own = _settings(jobs[0])
        usual = min(max(LEAST_PATIENCE, 2 * (own.get("every") or PATIENCE)), PATIENCE)
        self._attempts: int = own.get("attempts", ATTEMPTS) if attempts is None else attempts
        self._patience: float = usual if patience is None else patience
        for job in {job.lock: job for job in jobs}.values():  # not only when the first job needs them
            secret_values((read_json(job.paths.setup) or {}).get("spec", {}).get("secrets") or ())
        self._spares = _read_spares(jobs[0], spares) if spares else []
        if own and not jobs[0].scheduled and (recover := host_spec(jobs[0]).recover):
            self._spares += recover.spares
        self._health = HostHealth(max(self._patience, LEAST_PATIENCE))
        self._silent_since: dict[str, float] = {}
        self._tries: dict[str, list[float]] = {}  # by run id: when each try since its newest checkpoint ended
        self._failed: set[str] = set()  # run ids
        self._unreadable: set[str] = set()  # sick hosts that a move could not take its files from
        self._tell: Callable[[str], None] = silent
        self._warn: Callable[[str], None] = silent
        self._caller, self._called_at = ThreadPoolExecutor(1), 0.0
        self._call: Future[None] | None = None

    def act(self, pairs: Sequence[Seen], tell: Callable[[str], None], warn: Callable[[str], None]) -> bool:
        """Give up on hosts that have been silent for too long, and resume the jobs that can run again."""
        self._tell, self._warn = tell, warn
        self.busy, changed, watched = True, False, [job for job, _ in pairs]
        with self._surviving("recovery"):
            for job in (job for job, status in pairs if self._health.has_progressed(job, status)):
                self._tries.pop(job.run_id, None)
                if job.recoveries and _settings(job):
                    with ledger.amended(job):
                        job.recoveries = 0
            open_jobs = [(job, status) for job, status in pairs if self._is_open(job, status)]
            ended = [job for job, status in open_jobs if not status.processes]
            seen = [pair for pair in open_jobs if pair[1].processes]
            seen += zip(ended, watch.observe(ended, detailed=True), strict=True)
            left = [(job, one) for job, one in pairs if one.settled and one.alive and one.state is not State.SUCCEEDED]
            if spent := [pair for pair in left if not self._is_open(*pair)]:  # queued ones would wait for its server
                stop_remaining(spent)
            self._call_old_hosts(watched)
            if self._give_up_hosts(seen, watched):
                return True
            batches: dict[str, list[Job]] = {}
            for job, status in sorted(seen, key=lambda pair: pair[0].position):
                self._health.examine(job, status)
                if self._is_due(job, status) and not self._is_pausing(job):
                    batches.setdefault(job.run_id if job.run_id in self._failed else job.lock, []).append(job)
            for batch in batches.values():  # after an error, a job no longer holds up the others
                changed, name = True, batch[0].lock
                with self._surviving(f"recovery of {name}", batch), names_locked({f"{name}+recovery"}):
                    self._recover(batch, watched)  # a second watcher waits here, and then finds nothing to do
                for job in batch:
                    self._tries.setdefault(job.run_id, []).append(time.monotonic())
            self.busy = changed or any(not status.reached or self._cause(job, status) for job, status in seen)
        return changed

    @contextmanager
    def _surviving(self, what: str, jobs: Sequence[Job] = ()) -> Iterator[None]:
        """Report an error of the block instead of raising it."""
        try:
            yield
        except Exception as error:
            self._warn(f"{what} failed: {error if isinstance(error, KuiperError) else repr(error)}")
            self._failed |= {job.run_id for job in jobs}
            self._health.blame(error.hosts if jobs and isinstance(error, HostError) else ())
            if left := [job for job in jobs if processes.same(job.submitter, processes.myself())]:
                ledger.update(left, submitter=None)

    def _is_pausing(self, job: Job) -> bool:
        tries = self._tries.get(job.run_id, [])
        return bool(tries) and time.monotonic() < tries[-1] + BACKOFF[: len(tries)][-1]

    def _is_open(self, job: Job, status: JobStatus) -> bool:
        """Tell if a job may still need a recovery."""
        if job.paths.stopped.exists() or status.causes & _FINAL or is_held(status.early_end):
            return False
        if status.state is State.SUCCEEDED:
            is_here = job.processes[0].host == LOCAL or not status.evaluation
            is_complete = not status.degraded or (job.final is not None and State.LOST not in job.seen.values())
            if not job.paths.setup.exists() or (is_complete and (is_here or watch.has_results(job, status.evaluation))):
                return False
        if (used := _used(job, status)) >= self._attempts and status.state.final:
            self._warn(f"{job.job_name} is {status.state} after {used} recoveries: no attempt is left")
            return False
        return True

    def _is_due(self, job: Job, status: JobStatus) -> bool:
        return status.reached and self._is_open(job, status) and bool(self._cause(job, status))

    def _cause(self, job: Job, status: JobStatus) -> str:
        """Return why a job has to be recovered; "" if it need not be, or not yet."""
        if is_alive(job.submitter) or _used(job, status) >= self._attempts:
            return ""
        if job.scheduled:  # a scheduler requeues by itself, and its stops are deliberate
            return status.reason if status.over and status.state in (State.FAILED, State.LOST) else ""
        lost = [one for one in status.processes if one.state in (State.LOST, State.STAGED, State.PLANNED)]
        if status.processes[0].state is State.SUCCEEDED:
            absent = {one["rank"] for one in status.degraded if one["back_at"] is None}
            lost = [one for one in lost if status.processes.index(one) in absent]
        if is_paused(status.early_end):  # a search may want to continue it
            lost += [one for one in status.processes if one.host in job.given_up]
        if lost:
            why = GIVEN_UP if lost[0].host in job.given_up else lost[0].reason or "it was not started"
            return f"{lost[0].name} on {lost[0].host}: {why}"
        if (trouble := self._health.trouble(job, status)) and self._can_move(job):
            return trouble
        if status.state is State.FAILED or (job.failure == INTERRUPTED and job.recoveries):
            return status.reason if status.settled else ""
        return ""

    def _give_up_hosts(self, seen: Sequence[Seen], jobs: Sequence[Job]) -> bool:
        """Give up on hosts that have been silent for too long, provided that another host can take their work."""
        unreached = {one.host: job for job, status in seen for one in status.processes if not one.reached}
        self._silent_since = {host: self._silent_since.get(host, time.monotonic()) for host in unreached}
        for host, job in unreached.items():
            waited = time.monotonic() - self._silent_since[host]
            if waited < self._patience or job.scheduled:
                continue
            if not job.paths.setup.exists():
                self._warn(f"{job.lock} is from a release before 0.4.0 and cannot be moved: waiting for {host}")
            elif not self._usable(host_spec(job), unreached):  # this machine may be the one that is offline
                self._warn(f"{host} is silent, and no other host answers: waiting")
                del self._silent_since[host]
            else:
                with names_locked({one.lock for one in jobs}):
                    if not ledger.follow_moves(jobs):  # else another watcher may have been faster
                        self._tell(f"{host} has been silent for {waited:.0f} s: giving it up")
                        give_up([one for one in jobs if one.paths.setup.exists()], host)
                return True
        return False

    def _call_old_hosts(self, jobs: Sequence[Job]) -> None:
        """End old processes on hosts that have come back. A dead host takes long to fail, so a thread does this."""
        paths = [job.run_dir for job in jobs if job.given_up and not job.stranded]
        is_due = time.monotonic() > self._called_at + min(PAUSE, self._patience)
        if paths and is_due and (self._call is None or self._call.done()):
            self._called_at = time.monotonic()
            own = list(filter(None, map(ledger.load, paths)))
            self._call = self._caller.submit(end_old_processes, [job for job in own if not job.stranded])

    def _recover(self, jobs: Sequence[Job], watched: Sequence[Job]) -> None:
        """Start the next attempt of those jobs that still need one. It is not counted if a host prevents its start."""
        counted: list[Job] = []
        try:
            with names_locked({jobs[0].lock}):
                pairs = zip(jobs, watch.observe(jobs, detailed=True), strict=True)
                if not (seen := [(job, status) for job, status in pairs if self._is_due(job, status)]):
                    return
                waited = _uncounted(seen)
                for job, status in seen:
                    number = _used(job, status) + 1
                    count = "it had not started" if job.run_id in waited else f"{number} of {self._attempts}"
                    self._tell(f"recovering {job.job_name} ({count}): {self._cause(job, status).splitlines()[0]}")
                    ledger.update([job], recoveries=number, final=None)
                    counted.append(job)
                self._health.blame(host for job, status in seen if not job.scheduled for host in culprits(status))
                stop_remaining(seen)
                steps = self._restore(seen, watched)
                going_on = [job for job, status in seen if not _stays_paused(job, status)]
                _refund([job for job in counted if job.run_id in waited])
                counted = [job for job in counted if job.run_id not in waited]
            if going_on:
                resume(going_on, changes=Changes(accept_loss=True, is_recovery=True, reached=self._health.checkpoints))
        except HostError:
            _refund(counted)
            raise
        for job, status in (pair for pair in seen if pair[0] in going_on):
            self._tell(f"{job.job_name} {_start_text(job, status, steps.get(job.run_id, math.inf))}")

    def _restore(self, seen: Sequence[Seen], watched: Sequence[Job]) -> dict[str, float]:
        """Put the state of jobs on the hosts of their next attempt, and return the step of that state by run id."""
        refused = {job.run_id for job, status in seen if Cause.NO_CHECKPOINT in status.causes}
        steps: dict[str, float] = {}

        def choose(job: Job, carrier: Carrier) -> tuple[float, list[int]]:
            steps[job.run_id] = carrier.exact_step(job.run_id in refused)
            return steps[job.run_id], []

        direct = [job for job, _ in seen if not job.scheduled]
        moving = list(filter(self._has_to_move, direct))
        for job in (job for job in direct if job not in moving):
            carrier = Carrier(job, job, config_of(job))
            carrier.carry(*choose(job, carrier))
            ledger.update([job], final=None)
        if moving:
            self._move(moving, watched, choose)
        return steps

    def _has_to_move(self, job: Job) -> bool:
        if job.stranded or State.PLANNED in job.seen.values():  # its files are gone
            return True
        sick = sorted(self._health.sick.intersection(process.host for process in job.processes))
        if moves := bool(sick) and self._can_move(job):
            self._tell(f"{job.job_name} leaves {', '.join(sick)} after repeated failures")
        return moves

    def _can_move(self, job: Job) -> bool:
        return job.paths.setup.exists() and bool(self._usable(host_spec(job), self._health.sick))

    def _move(self, jobs: Sequence[Job], watched: Sequence[Job], choose: Choice) -> None:
        old = {run.address for job in jobs for run in job.host_runs if run.address.host in job.given_up}
        sick, usable = self._health.sick, {}
        dead = silent_hosts(old) | (sick & self._unreadable)
        load = Counter(job.processes[0].host for job in watched if job.final is None)
        moves = []
        for job in jobs:
            spec = host_spec(job)
            if repr(spec) not in usable:
                usable[repr(spec)] = self._usable(spec, dead | sick) or self._usable(spec, dead)
            if not usable[repr(spec)]:
                raise HostError(f"no host can take the place of {', '.join(job.given_up)}", "name one with --spare")
            moves.append(self._replaced(job, spec, usable[repr(spec)], load))
        try:
            move(moves, choose, dead, lambda line, host="": None if host else self._tell(line))
        except HostError as error:
            self._unreadable |= sick.intersection(error.hosts) - {slot.host for one in moves for slot in one.slots}
            raise

    def _usable(self, spec: Spec, dead: Collection[str]) -> list[Worker]:
        """Return the entries of a spec and the spares whose hosts answer, spares first."""
        own = spec.worker_ips if spec.mode == "simulate" else [*spec.ps_ip, *spec.worker_ips]
        spares = [one for one in self._spares if one.host not in {entry.host for entry in own}]
        entries = [one for one in (*spares, *own) if one.host not in dead]
        known = replace(spec, worker_ips=entries)
        quiet = silent_hosts({known.address(one.host) for one in entries})
        for host in quiet.intersection(one.host for one in spares):
            self._warn(f"the spare {host} cannot be reached; `kuiper trust` accepts its key")
        return [one for one in entries if one.host not in quiet]

    def _replaced(self, job: Job, spec: Spec, usable: list[Worker], load: Counter[str]) -> Move:
        """Place a job on usable hosts. A spare takes a dead host's processes; else the others share them."""
        if job.mode == "simulate":
            slots = Counter(slot.host for slot in slots_of(usable))
            host = min(slots, key=lambda host: load[host] / slots[host])
            own = [slot for slot in slots_of(usable) if slot.host == host]
            load[host] += 1
            return Move(job, replace(spec, worker_ips=usable), [own[load[host] % len(own)]])
        placed = slots_of([*spec.ps_ip, *spec.worker_ips])
        hosts, used = {entry.host for entry in usable}, Counter(slot.host for slot in placed)
        remote = [slot for slot in slots_of(usable) if slot.host != LOCAL] or slots_of(usable)
        spares = [host for host in dict.fromkeys(slot.host for slot in remote) if not used[host]]
        spare_of = dict(zip((host for host in used if host not in hosts), spares, strict=False))
        for rank, slot in enumerate(placed):
            if slot.host not in hosts:
                host = spare_of.get(slot.host) or min((one.host for one in remote), key=used.__getitem__)
                own = [one for one in remote if one.host == host]
                placed[rank] = own[used[host] % len(own)]
                used[host] += 1
        servers = len(slots_of(spec.ps_ip))
        return Move(job, replace(spec, ps_ip=placed[:servers], worker_ips=placed[servers:]), placed)


def _settings(job: Job) -> dict[str, Any]:
    """Return `job.recover` of a run's configuration; empty if its spec lacks the key."""
    return config_of(job)["job"].get("recover") or {}


def _used(job: Job, status: JobStatus) -> int:
    """Return the attempts that a job has used, including its agents' restarts. One that is still starting is free."""
    counts = (len(first.blamed) - (first.alive and bool(first.starting)) for first in status.processes[:1])
    return max([job.recoveries, *counts])


def _refund(jobs: Sequence[Job]) -> None:
    """Take back the count of an attempt. It is counted in advance, so that a recovery that crashes stays finite."""
    for job in jobs:
        with ledger.amended(job):
            job.recoveries = max(0, job.recoveries - 1)


def _start_text(job: Job, before: JobStatus, step: float) -> str:
    """Say where a job continues. If `step` is infinite, its processes choose among their checkpoints."""
    if not (newest := before.processes[0].checkpoint if math.isinf(step) else step):
        return "starts from the beginning"
    return f"continues from {unit_of(job)} {newest}" + " or an earlier checkpoint" * math.isinf(step)


def _uncounted(seen: Sequence[Seen]) -> set[str]:
    """Return the ids of the jobs that were lost while they waited, and whose recovery therefore uses no attempt.

    Recovery stays finite, because this needs either a reboot or another job whose recovery is counted.
    """
    waiting = [
        (job, status)
        for job, status in seen
        if status.state is not State.FAILED
        and not any(one.began for one in status.processes)
        and not (job.stranded and job.paths.process(job.processes[0].name).metrics.exists())  # its host cannot tell
    ]
    return {
        job.run_id
        for job, status in waiting
        if len(waiting) < len(seen) or any(one.cause is Cause.REBOOTED for one in status.processes)
    }


def _stays_paused(job: Job, before: JobStatus) -> bool:
    """If a paused job has kept the checkpoint of its pause, record on its new hosts that it has ended there."""
    if before.early_end is None or not is_paused(before.early_end):
        return False
    first = watch.observe([job], detailed=True)[0].processes[0]
    if first.early_end != before.early_end or first.checkpoint != before.early_end["step"]:
        return False
    ended = Exit(reason="finished", code=0, signal=None, first_error=None, started=None, ended=time.time())
    for process in reversed(job.processes):
        job.host(process).put(json.dumps(ended).encode(), job.at(process).folder / "exit.json")
    ledger.update([job], final=None)
    return True


def _read_spares(job: Job, lines: Sequence[str]) -> list[Worker]:
    for line in lines:
        message, remedy = hostfile.problem_of(line)
        if message:
            raise UsageError(f"--spare is {line!r}, {message}", remedy)
    return host_spec(job, [f"worker_ips={json.dumps([hostfile.entry_of(line) for line in lines])}"]).worker_ips
