"""Ask the hosts for the state of jobs, and update the ledger with their answers."""

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kuiper.agent.files import EVALUATION, recent_metrics
from kuiper.cluster.files import records_locked
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.launchers.base import Observed
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.runs.active import Marks, with_phase
from kuiper.cluster.runs.causes import named_cause
from kuiper.cluster.runs.ledger import Job, folders_by_address, follow_moves, is_alive, load, save
from kuiper.cluster.runs.local_copy import has_final_copy
from kuiper.cluster.runs.recovery_record import is_restarting, is_watched
from kuiper.cluster.runs.states import (
    JobStatus,
    ProcessStatus,
    State,
    given_up,
    job_status,
    parse_events,
    process_status,
    stopped_together,
)
from kuiper.errors import Cause, HostError, KuiperError, Unreachable
from kuiper.results.corrections import release_faults
from kuiper.results.degraded import Absence, absences_in
from kuiper.results.phases import StepTime, step_time
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import PlacedProcess

Seen = tuple[Job, JobStatus]
_NOT_ITS_FAULT = {
    Cause.KILLED,
    Cause.NOT_STARTED,
    Cause.DIFFERENT_DATA,
    Cause.SERVER_GONE,
    Cause.QUORUM_LOST,
    Cause.TOO_MANY_BYZANTINE,
}
"""The causes of failures that say nothing about a run's settings."""


def observe(seen: Sequence[Job], detailed: bool = False) -> list[JobStatus]:
    """Observe the current state of each job: one request per host for all jobs, hosts in parallel.

    Args:
        detailed: also observe the processes of jobs whose final state is known.
    """
    follow_moves(seen)
    # Before the hosts are asked: a submit that ends meanwhile must not seem to have left processes unstarted.
    submitting = {job.run_dir for job in seen if is_alive(job.submitter)}
    looked_at = [job for job in seen if detailed or job.final is None]
    asked = {job.run_dir for job in looked_at}
    folders = folders_by_address(looked_at)
    reports = dict(zip(folders, in_parallel(lambda address: look(address, [*folders[address]]), folders), strict=True))
    before = {job.run_dir: (job.seen, job.final) for job in seen}
    statuses = [_with_faults(job, _reconcile(job, reports if job.run_dir in asked else None)) for job in seen]
    changed, moved = [job for job in seen if (job.seen, job.final) != before[job.run_dir]], False
    if changed:
        with suppress(KuiperError), records_locked():  # a full disk: it is looked at again next time
            moved = follow_moves(changed)
            save([] if moved else changed)
    stopped = [job for job, status in zip(seen, statuses, strict=True) if status.stopped_elsewhere]
    if not moved and (unmarked := [job for job in stopped if not job.paths.stopped.exists()]):
        with suppress(KuiperError, OSError), records_locked():  # The stop then holds even if those hosts fail.
            moved = follow_moves(unmarked)
            for job in () if moved else unmarked:
                job.paths.stopped.touch()
    if moved:
        return observe(seen, detailed)
    pairs = zip(seen, statuses, strict=True)
    return [with_phase(job, status, _marks(job, job.run_dir in submitting)) for job, status in pairs]


def _marks(job: Job, is_submitting: bool) -> Marks:
    has_watcher = is_watched(job)
    return Marks(
        is_submitting=is_submitting,
        is_stopped=job.paths.stopped.exists(),
        is_watched=has_watcher,
        is_restarting=has_watcher and is_restarting(job),
        is_moved=job.origin is not None and not os.path.exists(job.origin),
    )


def observe_unfinished(jobs: Sequence[Job]) -> list[Seen]:
    """Observe those of some jobs that may be active."""
    unfinished = [job for job in jobs if job.final is None or is_watched(job)]
    return list(zip(unfinished, observe(unfinished), strict=True))


def look(address: Address, folders: Sequence[str]) -> Observed | str:
    """Return a host's report on process folders, or a string that says why there is none."""
    try:
        return launcher_of(address).look(connect(address), folders)
    except HostError as error:
        return error.message


def _with_faults(job: Job, status: JobStatus) -> JobStatus:
    """Add the caveat of an earlier release's fault. It is not stored, because a collected model may settle it."""
    return replace(status, caveats=status.caveats | release_faults(job.run_dir)) if status.evaluation else status


def _reconcile(job: Job, reports: dict[Address, Observed | str] | None) -> JobStatus:
    """Derive a job's status from the reports of its hosts, and store the observed states in the job."""
    processes = []
    for process in job.processes if reports is not None else ():
        if process.host in job.given_up:
            last = State(job.seen.get(process.name, State.LOST))
            processes.append(given_up(process.name, process.host, last))
            continue
        report = (reports or {})[job.host_run(process).address]
        facts = report if isinstance(report, str) else report["folders"][str(job.at(process).folder)]
        if isinstance(facts, str):
            last = State(job.seen.get(process.name, State.PLANNED))
            processes.append(ProcessStatus(process.name, process.host, last, facts, reached=False))
            continue
        assert not isinstance(report, str)
        processes.append(process_status(process.name, process.host, facts, report["boot_id"], report["time"]))
    processes = stopped_together(processes)
    seen = {process.name: process.state.value for process in processes}
    if reports is not None:
        job.seen = seen
    if any(process.alive and process.reached for process in processes):  # a node was silent, or a scheduler late
        job.final = None
    if job.final and job.final["state"] == State.LOST and seen.get(job.processes[0].name) == State.STOPPED:
        job.final = None  # it was stopped between two attempts
    if job.final is not None:
        return JobStatus(
            State(job.final["state"]), job.final["reason"], tuple(processes), job.final.get("evaluation"),
            job.final.get("diverged"), _final_absences(job), job.final.get("early_end"), job.final.get("caveats", {}),
            frozenset(map(named_cause, job.final["causes"])) if "causes" in job.final else None,
        )  # fmt: skip
    submitting = is_alive(job.submitter)
    status = job_status(processes, submitting, job.failure)
    first = processes[0]
    if first.reached and status.state is State.LOST and is_purged(job):
        status = replace(status, reason=f"its files are gone from {first.host}: {job.at(job.processes[0]).folder}")
    if status.evaluation is None and first.state is not State.SUCCEEDED and (not first.reached or has_only_copy(job)):
        status = replace(status, evaluation=copied_evaluation(job))
    may_be_resumed = job.found and (status.state is not State.SUCCEEDED or status.degraded)  # by its submitter
    if status.state.final and status.reached and not (status.alive or submitting or may_be_resumed):
        job.final = {
            "state": status.state.value,
            "reason": status.reason,
            "evaluation": status.evaluation,
            "diverged": status.diverged,
            **({"degraded": status.degraded} if status.degraded else {}),
            **({"early_end": status.early_end} if status.early_end else {}),
            **({"caveats": status.caveats} if status.caveats else {}),
            **({"causes": sorted(map(str, status.causes))} if status.reason else {}),
        }
        return replace(status, degraded=_final_absences(job))
    return status


def _final_absences(job: Job) -> list[Absence]:
    """Return the absences of a job that has ended. Earlier releases wrote no degraded.json, so they are derived.

    While the record is on another host, only the processes that failed are known, without nodes and steps.
    """
    assert job.final is not None
    derived = "degraded" not in job.final and len(job.processes) > 1 and (job.run_dir / "ps" / "exit.json").exists()
    if derived and (not job.resumes or job.final.get("evaluation") in _last_events(job)):  # not of an earlier attempt
        job.final = {**job.final, "degraded": absences_in(job.run_dir)}
    if "degraded" in job.final:
        return list(job.final["degraded"])
    succeeded = job.seen.get(job.processes[0].name) == State.SUCCEEDED
    return [
        {"rank": process.rank, "nodes": [], "reason": job.seen[process.name].lower()}
        | dict.fromkeys(("missing_from", "back_at", "state_reset", "moved"))
        for process in job.processes
        if succeeded and job.seen.get(process.name) in (State.FAILED, State.LOST)
    ]


def has_results(job: Job, evaluation: dict[str, Any] | None) -> bool:
    """Tell if the submitter has the complete results of a job, from the attempt that ended with this evaluation."""
    first = job.paths.process(job.processes[0].name)
    events = _last_events(job)
    if evaluation is not None:
        if evaluation not in events:
            return False
        events = events[events.index(evaluation) :]
    ended = any(event.get("event") == "end" for event in events) or (first.folder / "exit.json").exists()
    return ended and first.training_perf.exists()


def is_purged(job: Job) -> bool:
    """Return True if rank 0 had been staged, and its files were gone when it was last seen."""
    return job.seen.get(job.processes[0].name) == State.PLANNED and not job.submitter


def has_only_copy(job: Job) -> bool:
    """Return True if the record of rank 0 can no longer be fetched."""
    return job.processes[0].host in job.given_up or is_purged(job)


def copied_evaluation(job: Job) -> dict[str, Any] | None:
    """Return the last evaluation that this machine has."""
    lines = recent_metrics(str(job.paths.process(job.processes[0].name).metrics), evaluates=True)
    _, start, rest = lines.rpartition(EVALUATION)
    return next(iter(parse_events(start + rest.partition("\n")[0])), None) if start else None


def is_complete_copy(job: Job) -> bool:
    """Return True if a job has ended, and this machine has all its evaluations."""
    if job.final is None or not (last := job.final.get("evaluation")):
        return job.final is not None
    first = job.paths.process(job.processes[0].name)
    if copied_evaluation(job) != last or not first.training_perf.exists():
        return False
    if (first.folder / "exit.json").exists():
        return True
    if job.final["state"] == State.LOST:  # Its host has no exit.json either.
        return not has_only_copy(job)
    return has_results(job, last)


def incomplete_copy(run_dir: Path) -> Job | None:
    """Return the job of a run directory if it has ended on another host, and was last fetched before its end."""
    job = load(run_dir)
    return job if job and job.final and job.processes[0].host != LOCAL and not is_complete_copy(job) else None


def _last_events(job: Job) -> list[dict[str, Any]]:
    """Return the last evaluation and the last events of rank 0 that the submitter has."""
    return parse_events(recent_metrics(str(job.paths.process(job.processes[0].name).metrics), evaluates=True))


@dataclass(frozen=True)
class ProcessTimes:
    """Times of one process.

    Attributes:
        step_time: None where too few steps are on record, or the host cannot be reached.
        trouble: why the host cannot be reached; "" where it can.
    """

    job: Job
    process: PlacedProcess
    step_time: StepTime | None = None
    trouble: str = ""


def read_times(jobs: Sequence[Job], rank: int | None = None) -> list[ProcessTimes]:
    """Read the mean step time of every process of these jobs, or of one rank, from the hosts."""
    wanted = [(job, process) for job in jobs for process in job.processes if rank in (None, process.rank)]
    return in_parallel(lambda pair: _read_times(*pair), wanted)


def _read_times(job: Job, process: PlacedProcess) -> ProcessTimes:
    try:
        lines = job.host(process).get(job.at(process).metrics)
    except HostError as error:  # Unless it is unreachable, the process has recorded nothing.
        copy = job.paths.process(process.name).metrics
        if not (has_final_copy(job, process) and copy.exists()):
            return ProcessTimes(job, process, trouble=error.message if isinstance(error, Unreachable) else "")
        lines = copy.read_bytes()
    return ProcessTimes(job, process, step_time(parse_events(lines.decode(errors="replace"))))


def has_failed(job: Job, status: JobStatus) -> bool:
    """Tell if a run failed by itself, and not because it was killed, lost a host or was never started."""
    own_fault = job.failure is None and status.causes.isdisjoint(_NOT_ITS_FAULT)
    return status.state is State.FAILED and own_fault
