"""Show a process that has ended from this machine's copy of its folder, once its host is gone or has lost the files."""

from collections.abc import Sequence
from dataclasses import replace

from kuiper.agent import look
from kuiper.agent.fetch import EXIT
from kuiper.cluster.runs.ledger import Job, is_alive
from kuiper.cluster.runs.states import JobStatus, ProcessStatus, State, job_status, process_status, stopped_together
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import PlacedProcess


def has_final_copy(job: Job, process: PlacedProcess) -> bool:
    """Return True if a process has ended on another host, and its records are here. exit.json is copied last."""
    if job.found and not job.final:  # Its submitter may have resumed it since.
        return False
    return process.host != LOCAL and (job.paths.process(process.name).folder / EXIT).exists()


def with_local_copies(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> list[JobStatus]:
    """Fill in the processes of which the hosts told nothing. The result is for display, and not for decisions."""
    return [_with_copies(job, status) for job, status in zip(jobs, statuses, strict=True)]


def _with_copies(job: Job, status: JobStatus) -> JobStatus:
    processes = [_from_copy(job, *pair) for pair in zip(job.processes, status.processes, strict=False)]
    if not any(process.is_copy for process in processes):
        return status
    processes = stopped_together(processes)
    if job.final:
        return replace(status, processes=tuple(processes))
    derived = job_status(processes, is_alive(job.submitter), job.failure)
    return replace(derived, caveats=derived.caveats | status.caveats, phase=status.phase)


def _from_copy(job: Job, process: PlacedProcess, seen: ProcessStatus) -> ProcessStatus:
    is_purged = seen.state is State.PLANNED
    if not ((is_purged or not seen.reached) and has_final_copy(job, process)):
        return seen
    folder = str(job.paths.process(process.name).folder)
    report = look.report([folder])
    facts = report["folders"][folder]
    if (ended := facts["exit.json"]) is None:
        return seen
    facts["alive"] = facts["agent_alive"] = False  # The pids are those of the other host.
    copied = process_status(process.name, process.host, facts, ended.get("boot_id", ""), report["time"])
    return replace(copied, reached=seen.reached, is_copy=True)
