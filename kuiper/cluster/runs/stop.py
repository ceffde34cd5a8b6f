"""Stop a job: its agents send TERM, wait `grace`, send KILL, then end every process with the run's marker."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import try_each
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.runs.ledger import Job, config_of, folders_by_address, follow_moves, study_of
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.runs.watch import observe
from kuiper.errors import HostError, KuiperError, PartlyDone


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
        grace: as for `stop`. The default is the longest grace of the jobs.

    Raises:
        PartlyDone: as `stop`, after all have been tried.
    """
    follow_moves(jobs)
    folders = folders_by_address(reversed(jobs))
    wait = max(job.grace for job in jobs) if grace is None else grace
    results = try_each(lambda address: launcher_of(address).stop(connect(address), folders[address], wait), folders)
    if failures := [result for result in results if isinstance(result, KuiperError)]:
        remedies = list(dict.fromkeys(filter(None, (failure.remedy for failure in failures))))
        again = f"`kuiper stop {study_of(jobs) if len(jobs) > 1 else jobs[0].run_id}` again when that is fixed"
        raise PartlyDone(
            "\n".join(dict.fromkeys(failure.message for failure in failures)),
            "; ".join([*remedies, f"{again}: it is safe to repeat"]),
        )
    return observe(jobs, detailed=True)


def sweep(job: Job, status: JobStatus) -> None:
    """End the processes that a run has left on a scheduler's nodes, with TERM and then KILL.

    Raises:
        HostError: a node does not answer, or a process survives KILL.
    """
    on_nodes(job, status, "sweep", job.run_id)


def sweep_cancelled(job: Job, status: JobStatus) -> None:
    """Sweep the nodes of processes that were cancelled before they wrote exit.json. Lost nodes are skipped.

    Raises:
        PartlyDone: a node is down or busy, or something survives KILL.
    """
    try:
        sweep(job, replace(status, processes=tuple(one for one in status.processes if one.state is State.STOPPED)))
    except HostError as error:
        raise PartlyDone(
            f"{job.run_id} has ended, but may have left processes on {error.message}", error.remedy
        ) from error


def on_nodes(job: Job, status: JobStatus, *words: str) -> list[str]:
    """Run an agent command on each scheduler node where a process wrote no exit.json, and return the output lines."""
    lines: list[str] = []
    for address in (host_run.address for host_run in job.host_runs):
        nodes = {one.host for one in status.processes if one.started is None and one.host != address.host}
        if address.launcher and nodes:
            lines += launcher_of(address).on_nodes(connect(address), config_of(job), sorted(nodes), words)
    return lines
