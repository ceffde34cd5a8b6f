"""Processes that runs have left on nodes of a batch scheduler, where nobody can log in."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace

from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.resume import config_of
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.errors import HostError, PartlyDone

NOWHERE = "/nonexistent"


def leftovers(job: Job, status: JobStatus) -> dict[str, list[int]]:
    """Return {node: pids} of what is alive of a run that has ended.

    Raises:
        HostError: a node cannot be looked at now.
    """
    found = {}
    for line in _on_nodes(job, status, "inventory", NOWHERE, NOWHERE):
        report = json.loads(line)
        if pids := report["marked"].get(job.run_id):
            found[report["node"]] = pids
    return found


def sweep(job: Job, status: JobStatus) -> None:
    """End the processes that a run has left on its nodes: by TERM, and by KILL what is alive after that.

    Raises:
        HostError: a node does not answer, or something survives KILL.
    """
    list(_on_nodes(job, status, "sweep", job.run_id))


def sweep_cancelled(job: Job, status: JobStatus) -> None:
    """Sweep the nodes of processes whose job was cancelled before they wrote their end; lost nodes are left out.

    Raises:
        PartlyDone: a node is down or busy, or something survives KILL.
    """
    try:
        sweep(job, replace(status, processes=tuple(one for one in status.processes if one.state is State.STOPPED)))
    except HostError as error:
        raise PartlyDone(
            f"{job.run_id} has ended, but may have left processes on {error.message}", error.remedy
        ) from error


def _on_nodes(job: Job, status: JobStatus, *words: str) -> Iterator[str]:
    """Run the agent where a process began that did not live to write its end; yield the lines that it prints."""
    for host_run in job.host_runs:
        address = host_run.address
        nodes = {one.host for one in status.processes if one.started is None and one.host != address.host}
        if address.launcher and nodes:
            yield from launcher_of(address).on_nodes(connect(address), config_of(job), sorted(nodes), words)
