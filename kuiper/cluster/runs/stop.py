"""Stop a job: its agents send TERM, wait `grace`, send KILL, then end every process with the run's marker."""

import json
import os
import shlex
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from kuiper.agent import timeouts
from kuiper.agent.files import user_name
from kuiper.agent.grace import DefaultGrace
from kuiper.agent.protocol import STOPPED_ELSEWHERE
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_batches, in_parallel, on_host, try_each
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.runs.ledger import Job, amended, config_of, folders_by_address, follow_moves
from kuiper.cluster.runs.phase import Phase
from kuiper.cluster.runs.states import JobStatus, ProcessStatus, State
from kuiper.cluster.runs.watch import has_results, observe
from kuiper.errors import HostError, KuiperError, PartlyDone, Unreachable
from kuiper.spec.address import Address

MARK = f"""for run; do
    [ -d "$run" ] || continue
    touch -- "$run/{STOPPED_ELSEWHERE}" || exit
    [ -e "$run/ps/exit.json" ] || printf %s "$who" > "$run/{STOPPED_ELSEWHERE}" || true
done"""
UNMARK = f'for run; do rm -f -- "$run/{STOPPED_ELSEWHERE}" || exit; done'


def stop(job: Job, grace: float | None = None) -> JobStatus:
    """Stop every process of a job on all hosts; returns its state once no process is left. Safe to repeat.

    Args:
        grace: seconds between TERM and KILL; the spec's when None.

    Raises:
        PartlyDone: a host could not be reached, or a process survived KILL; all others are stopped.
    """
    return stop_all([job], grace)[0]


def stop_all(jobs: Sequence[Job], grace: float | None = None, deliberate: bool = True) -> list[JobStatus]:
    """Stop jobs: one request per host, the last job first, so that none starts because the one before it was stopped.

    Args:
        grace: as for `stop`. The default is the longest grace of the jobs.
        deliberate: keep `wait --recover` from resuming them, and try again to reach hosts that were given up.

    Raises:
        PartlyDone: as `stop`, after all have been tried.
    """
    follow_moves(jobs)
    if deliberate:
        for job in (job for job in jobs if not _is_complete(job)):
            with suppress(OSError):  # a full disk must not prevent the stop
                job.paths.stopped.touch()
        end_old_processes(jobs)
    folders = folders_by_address(reversed(jobs))
    wait = DefaultGrace(max(job.grace for job in jobs)) if grace is None else grace
    foreign = [job for job in jobs if deliberate and job.found and not _is_complete(job)]

    def stop_on(address: Address) -> None:
        # The submitter's watcher must find the mark first.
        failure = _in_run_dirs(_signed_mark() if foreign else "", foreign, address)
        launcher_of(address).stop(connect(address), folders[address], wait)
        if failure:
            raise HostError(f"{failure}, so a watcher may start the job again", "free space there")

    results = try_each(stop_on, folders)
    if failures := [result for result in results if isinstance(result, KuiperError)]:
        remedies = list(dict.fromkeys(filter(None, (failure.remedy for failure in failures))))
        names = dict.fromkeys(job.series if job.series and len(jobs) > 1 else job.run_id for job in jobs)
        command = f"kuiper stop {' '.join(names)}"
        again = f"`{command}` again when that is fixed: it is safe to repeat"
        pairs = zip(folders, results, strict=True)
        if dead := [one.host for one, result in pairs if isinstance(result, Unreachable) and not one.launcher]:
            again += f"; if the host is gone for good, `{command} --give-up {dead[0]}`"
        raise PartlyDone(
            "\n".join(dict.fromkeys(failure.message for failure in failures)),
            "; ".join([*remedies, again]),
        )
    statuses = observe(jobs, detailed=True)
    for job, status in zip(jobs, statuses, strict=True):
        if deliberate and (status.awaits_recovery or status.phase in (Phase.AWAITS_SEARCH, Phase.AWAITS_PLACE)):
            raise PartlyDone(
                f"cannot write {job.paths.stopped}, so a watcher may start {job.job_name} again",
                "free space there, and stop it again",
            )
    return statuses


def _signed_mark() -> str:
    """Return the script that marks runs as stopped by this user. A run that has already ended gets no name."""
    who = json.dumps({"by": f"{user_name()}@{os.uname().nodename}:{os.getcwd()}"})
    return f"who={shlex.quote(who)}; {MARK}"


def _in_run_dirs(script: str, jobs: Sequence[Job], address: Address) -> str:
    """Run a script on the run directories that some jobs have on a host. Return its error, or ""."""
    run_dirs = [run.run_dir for job in jobs for run in job.host_runs if run.address == address]
    for some in in_batches(run_dirs):
        if (done := connect(address).run(["sh", "-c", script, "sh", *some], timeouts.ANSWER)).code:
            return f"{address.host}: {done.err.strip()[-300:]}"
    return ""


def withdraw_stops(jobs: Sequence[Job]) -> None:
    """Remove the marks that a `stop` on another machine has left on the hosts of some jobs."""
    for failure in filter(None, in_parallel(lambda one: _in_run_dirs(UNMARK, jobs, one), folders_by_address(jobs))):
        raise HostError(failure, "check the permissions there")


def _is_complete(job: Job) -> bool:
    """Return True if a job has succeeded, and no recovery could start it again."""
    final = job.final or {}
    has_succeeded = final.get("state") == State.SUCCEEDED and State.LOST not in job.seen.values()
    return has_succeeded and has_results(job, final.get("evaluation"))


def stop_remaining(seen: Sequence[tuple[Job, JobStatus]], orphans: bool = False) -> None:
    """Stop the live processes of jobs. The others keep their states, which tell why the jobs were stopped.

    Args:
        orphans: also end the children of lost processes, which have no agent to do so and would block a restart.
            A lost process that had not started then counts as stopped.

    Raises:
        HostError: a host could not be reached, or a process survived KILL.
    """

    def remains(job: Job, process: ProcessStatus) -> bool:
        return process.alive or (orphans and process.state is State.LOST and not job.scheduled)

    alive = [
        replace(job, processes=[one for one in job.processes if remains(job, now.processes[one.rank])])
        for job, now in seen
    ]
    folders, grace = folders_by_address(reversed(alive)), max(job.grace for job in alive)

    def stop_on(address: Address) -> None:
        with on_host(address.host):
            launcher_of(address).stop(connect(address), folders[address], grace)

    in_parallel(stop_on, folders)


def give_up(jobs: Sequence[Job], host: str) -> list[Job]:
    """Count a host as dead, and return the jobs that use it. Those whose results are only there become LOST too."""
    follow_moves(jobs)
    affected = [job for job in jobs if any(process.host == host for process in job.processes)]
    for job in affected:
        with amended(job):
            job.given_up = sorted({*job.given_up, host})
            first = job.processes[0]
            has_ended = first.host == host and job.seen.get(first.name) == State.SUCCEEDED
            if has_ended and not (job.final and has_results(job, job.final.get("evaluation"))):
                job.final, job.seen = None, {**job.seen, first.name: State.LOST.value}
    return affected


def end_old_processes(jobs: Sequence[Job], but: Collection[str] = ()) -> None:
    """Stop what jobs have left on hosts that were given up. A host that answers no longer counts as dead."""
    folders: dict[Address, dict[str, str]] = {}
    for job in jobs:
        for run in (*job.former, *job.host_runs):
            if run.address.host in job.given_up and run.address.host not in but:
                names = (f"{run.run_dir}/{process.name}" for process in job.processes)
                folders.setdefault(run.address, {}).update(dict.fromkeys(names, job.run_id))
    results = try_each(lambda address: launcher_of(address).stop(connect(address), folders[address], 0.0), folders)
    back = {address.host for address, result in zip(folders, results, strict=True) if result is None}
    for job in (job for job in jobs if back.intersection(job.given_up)):
        with amended(job):
            if job.stranded and job.final and job.final["state"] == State.LOST:
                job.final = None  # it may have succeeded there
            job.given_up = [host for host in job.given_up if host not in back]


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
