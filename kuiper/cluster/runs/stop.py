"""Stop a job: its agents send TERM, wait `grace`, send KILL, then end every process with the run's marker."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import MAX_CONCURRENT
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.runs.ledger import Job, follow_moves, study_of
from kuiper.cluster.runs.states import JobStatus
from kuiper.cluster.runs.watch import observe
from kuiper.errors import HostError, PartlyDone
from kuiper.spec.address import Address


def stop(job: Job, grace: float | None = None) -> JobStatus:
    """Stop every process of a job on all hosts; returns its state once no process is left. Safe to repeat.

    Args:
        grace: seconds between TERM and KILL; the spec's when None.

    Raises:
        PartlyDone: a host could not be reached, or a process survived KILL; all others are stopped.
    """
    return stop_all([job], grace)[0]


def stop_all(jobs: Sequence[Job], grace: float | None = None) -> list[JobStatus]:
    """Stop jobs: one request per host, the last job first, so that none starts because the one before it was stopped.

    Args:
        grace: as for `stop`; of the jobs' own, the longest.

    Raises:
        PartlyDone: as `stop`, after all have been tried.
    """
    follow_moves(jobs)
    on_host: dict[Address, list[Job]] = {}
    for job in reversed(jobs):
        for host_run in filter(job.folders, job.host_runs):
            on_host.setdefault(host_run.address, []).append(job)
    wait = max(job.grace for job in jobs) if grace is None else grace
    with ThreadPoolExecutor(MAX_CONCURRENT) as pool:
        done = pool.map(lambda address: _stop_on(address, on_host[address], wait), on_host)
    if failures := [failure for failure in done if failure]:
        remedies = list(dict.fromkeys(filter(None, (failure.remedy for failure in failures))))
        again = f"`kuiper stop {study_of(jobs) if len(jobs) > 1 else jobs[0].run_id}` again when that is fixed"
        raise PartlyDone(
            "\n".join(dict.fromkeys(failure.message for failure in failures)),
            "; ".join([*remedies, f"{again}: it is safe to repeat"]),
        )
    return observe(jobs, detailed=True)


def _stop_on(address: Address, jobs: Sequence[Job], wait: float) -> HostError | None:
    """Stop the processes of jobs on one host; returns the error, if any."""
    folders = {
        folder: job.run_id
        for job in jobs
        for host_run in job.host_runs if host_run.address == address
        for folder in job.folders(host_run)
    }  # fmt: skip
    try:
        launcher_of(address).stop(connect(address), folders, wait)
    except HostError as error:
        return error
    return None
