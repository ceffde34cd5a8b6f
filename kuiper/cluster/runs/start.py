"""Start the agents of staged jobs: all of them, or none after a rollback."""

import contextlib
import json
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper._base.grouping import grouped
from kuiper.agent import timeouts
from kuiper.agent.protocol import NAME_UNKNOWN, NO_GPU, NOT_REACHED, PORTS_TAKEN
from kuiper.cluster.files import names_locked
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel, on_host
from kuiper.cluster.launchers.base import SubmitLimit
from kuiper.cluster.launchers.batch import REFUSED
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.launchers.slurm import Slurm
from kuiper.cluster.paths import RunPaths
from kuiper.cluster.progress import Progress
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.ledger import NOT_SUBMITTED, HostRun, Job
from kuiper.cluster.runs.phase import Phase
from kuiper.cluster.runs.recovery_record import has_recover
from kuiper.cluster.runs.states import INTERRUPTED, JobStatus, ProcessStatus, State, process_status
from kuiper.cluster.runs.stop import stop_all
from kuiper.errors import Cause, ConflictError, HostError, JobFailed, KuiperError, PartlyDone
from kuiper.spec.address import Address
from kuiper.spec.hostnames import not_reached
from kuiper.spec.placement import PlacedProcess

POLL = 0.15
FIRST_POLL = 0.03
"""Seconds until the second look for an endpoint, which a server writes as soon as its Python has started."""


@contextlib.contextmanager
def rollback_on_failure(jobs: list[Job], progress: Progress) -> Iterator[None]:
    """Stop the jobs if the `with` block fails, and record that their submit is over. The block may extend the list.

    At a scheduler's submit limit, the jobs that it has accepted are kept. With `recover`, the others are left to the
    watcher. Otherwise the error says how many are left.
    """
    try:
        yield
    except SubmitLimit as limit:
        left = [job for job in jobs if job.run_id in limit.left]
        accepted = [job for job in jobs if job.run_id not in limit.left]
        ledger.update(accepted, submitter=None)
        _roll_back(left, limit, progress)
        if all(map(has_recover, left)):
            progress(f"{limit.message}: the watcher submits {len(left)} of {len(jobs)} jobs as places become free")
            return
        when = "all" if jobs[0].resumes or jobs[0].retry_of else "some"  # only `submit` adds to a running study
        if not accepted:
            count = "the job was" if len(jobs) == 1 else f"{len(jobs)} jobs were"
            remedy = "repeat this command when some of your other jobs have ended"
            kind = PartlyDone if jobs[0].series else HostError
            raise kind(f"{limit.message}: {count} not submitted", remedy) from None
        raise PartlyDone(
            f"{limit.message}: {len(accepted)} of {len(jobs)} jobs were accepted and go on, {len(left)} left",
            f"repeat this command to add the rest when {when} of the accepted jobs have ended",
        ) from None
    except BaseException as error:
        if jobs:
            why = "cancelled" if isinstance(error, KeyboardInterrupt | SystemExit) else "failed"
            with contextlib.suppress(OSError):  # The terminal may be gone.
                progress(f"{why}: stopping what had been started")
            _roll_back(jobs, error, progress)
        raise
    ledger.update(jobs, submitter=None)


@contextlib.contextmanager
def cancelled_by_signals() -> Iterator[None]:
    """Turn the first SIGHUP or SIGTERM in a block into SystemExit, so that a start is rolled back as at Ctrl-C.

    A signal that the program handles or ignores, as under `nohup`, is left alone.
    """
    is_main = threading.current_thread() is threading.main_thread()
    numbers = [one for one in (signal.SIGHUP, signal.SIGTERM) if is_main and signal.getsignal(one) is signal.SIG_DFL]

    def cancel(number: int, _: object) -> None:
        for one in numbers:  # A shell repeats SIGHUP. Unlike SIG_IGN, a handler is not inherited by commands.
            signal.signal(one, lambda *_: None)
        raise SystemExit(128 + number)

    for number in numbers:
        signal.signal(number, cancel)
    try:
        yield
    finally:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)


def end_defunct(jobs: Sequence[Job], progress: Progress) -> None:
    """Roll back those attempts of some jobs that can never train, such as one whose submit was killed."""

    def defunct(some: Sequence[Job]) -> list[Job]:
        return [job for job, status in watch.observe_unfinished(some) if status.phase is Phase.DEFUNCT]

    if found := defunct([job for job in jobs if job.submitter or job.origin]):
        with names_locked({job.lock for job in found}):
            if found := defunct(found):  # Another command may have been faster.
                progress(f"stopping what is left of {found[0].lock} {found[0].run_id}, which cannot train")
                _roll_back(found, None, progress)


def start_all(
    jobs: Sequence[Job],
    configs: Sequence[Mapping[str, Any]],
    progress: Progress,
    of_search: bool = False,
    is_new_request: bool = True,
) -> None:
    """Start the processes of jobs; returns when each of them runs or is queued.

    Rank 0 of every job starts first. The other processes start once it listens, unless the launcher starts whole runs.

    Args:
        configs: their configurations, in the same order.
        of_search: a job that ends at once is no error even if it is the only one, because its search judges it.
        is_new_request: warn if the scheduler may never grant the requested resources.

    Raises:
        HostError, JobFailed: a process did not start.
    """
    whole = launcher_of(jobs[0].host_runs[0].address).whole
    _start([(job, process) for job in jobs for process in job.processes[: None if whole else 1]], progress)
    if several := [job for job in jobs if len(job.processes) > 1 and not whole]:
        timeout = float(configs[jobs.index(several[0])]["conf"]["join_timeout"])
        endpoints = _await_endpoints(several, timeout)
        away = [(job, host_run) for job in several for host_run in job.host_runs]
        away = [(job, host_run) for job, host_run in away if host_run.address.host != job.processes[0].host]

        def put(there: tuple[Job, HostRun]) -> None:
            job, host_run = there
            path = RunPaths(Path(host_run.run_dir)).process(job.processes[0].name).endpoint
            with on_host(host_run.address.host):
                connect(host_run.address).put(endpoints[job.run_id], path)

        in_parallel(put, away)
        _start([(job, process) for job in several for process in job.processes[1:]], progress)
    statuses = _await_heartbeats(jobs, of_search=of_search)
    for name in dict.fromkeys(process.host for status in statuses for process in status.processes):
        processes = [process for status in statuses for process in status.processes if process.host == name]
        states = Counter(process.state.value for process in processes)
        progress(", ".join(f"{state} ({count})" for state, count in states.items()), name)
    queued = [job.job_name for job, status in zip(jobs, statuses, strict=True) if status.state is State.QUEUED]
    if queued:
        progress(f"{queued[0] if len(queued) == 1 else f'{len(queued)} jobs'} queued")
    for warning in _queue_warnings(jobs[0], configs[0], statuses[0]) if is_new_request else ():
        progress(warning)
    reason = next((status.reason for status in statuses if status.reason.startswith(NO_GPU)), "")
    if reason and len(queued) == len(jobs):  # Otherwise they may only wait for each other.
        progress(f"{reason}; to start without waiting, stop and submit with `-o wait_for_gpus=false`")


def _queue_warnings(job: Job, config: Mapping[str, Any], status: JobStatus) -> list[str]:
    """Return warnings if Slurm has queued a job that it may never start."""
    run = job.host_runs[0]
    if status.state is not State.QUEUED or not isinstance(launcher := launcher_of(run.address), Slurm):
        return []
    obstacles = launcher.obstacles(connect(run.address), config, run.run_dir, status.reason)
    return [f"warning: {job.job_name} may never start: {obstacle}" for obstacle in obstacles]


def _start(placed: Sequence[tuple[Job, PlacedProcess]], progress: Progress) -> None:
    """Start the agents of staged processes, on all hosts in parallel."""
    by_host = grouped(placed, lambda pair: pair[0].host_run(pair[1]).address)

    def start(address: Address) -> None:
        with on_host(address.host):
            start_agents(by_host[address], progress)

    in_parallel(start, by_host)


def start_agents(placed: Sequence[tuple[Job, PlacedProcess]], progress: Progress) -> None:
    """Start the agents of staged processes on one host; those that already run are left alone.

    Raises:
        HostError: an agent ended at once, or the server cannot be reached from there.
        ConflictError: no port of `ports` is free.
    """
    job, process = placed[0]
    host, paths = job.host(process), [job.at(process) for job, process in placed]
    names = ", ".join(dict.fromkeys(process.name for _, process in placed))
    launcher = launcher_of(job.host_run(process).address)
    result = launcher.start(host, [str(path.folder) for path in paths], max(job.at_once for job, _ in placed))
    if result.code:
        said = f"{host.name}: starting {names} failed: {(result.err or result.out).strip()}"
        if result.code == PORTS_TAKEN:
            raise ConflictError(said, "give job_conf.ports a range with a free port for each seed")
        if result.code in (NOT_REACHED, NAME_UNKNOWN):
            # if the server is dead, that is the error to report
            _check_none_ended(job, watch.observe([job], detailed=True)[0].processes[:1])
            raise HostError(said, not_reached(job.processes[0].host, result.code == NAME_UNKNOWN))
        raise HostError(said, REFUSED if launcher.whole else f"see the logs in {paths[0].folder.parent} there")
    jobs = len({job.run_id for job, _ in placed})
    progress(f"{names} started" if jobs == 1 else f"{names} of {jobs} jobs started", host.name)


def _await_endpoints(jobs: Sequence[Job], timeout: float) -> dict[str, bytes]:
    """Wait for the endpoint file of each job's rank 0, and return their contents by run id."""
    found: dict[str, bytes] = {}
    deadline, pause = time.monotonic() + timeout, FIRST_POLL
    while waiting := [job for job in jobs if job.run_id not in found]:
        for address, own in grouped(waiting, lambda job: job.host_run(job.processes[0]).address).items():
            report = watch.look(address, [str(job.at(job.processes[0]).folder) for job in own])
            if isinstance(report, str):
                raise HostError(report, "submit again once it can be reached")
            for job in own:
                server, paths = job.processes[0], job.at(job.processes[0])
                facts = report["folders"][str(paths.folder)]
                assert not isinstance(facts, str)  # only a batch scheduler hides single folders
                seen = process_status(server.name, server.host, facts, report["boot_id"], report["time"])
                if len(jobs) == 1 or not facts["endpoint"]:  # one of many that fails holds up none of the others
                    _check_none_ended(job, [seen])
                if facts["endpoint"]:
                    found[job.run_id] = json.dumps(facts["endpoint"]).encode()
                elif time.monotonic() > deadline:
                    message = f"{server.name} on {server.host} did not listen within {timeout:g} s"
                    raise JobFailed(message, f"see {paths.log}; a slow host needs a larger join_timeout")
        if len(found) < len(jobs):
            time.sleep(pause)
            pause = min(POLL, 1.25 * pause)
    return found


def _await_heartbeats(jobs: Sequence[Job], of_search: bool) -> list[JobStatus]:
    """Wait until every process has a heartbeat or is queued; return the state of each job.

    A job that ends meanwhile, or is slow to start, is an error only where it is the only one.
    """
    deadline, statuses = time.monotonic() + timeouts.START, {}
    left = list(jobs)
    while True:
        for job, status in zip(left, watch.observe(left, detailed=True), strict=True):
            statuses[job.run_id] = status
            if len(jobs) == 1 and job.kind.announces_start and not of_search:
                _check_none_ended(job, status.processes)
        silent = {job.run_id: _silent(statuses[job.run_id]) for job in left}
        left = [job for job in left if silent[job.run_id]]
        is_late = time.monotonic() > deadline
        if not left or (is_late and (len(jobs) > 1 or of_search)):  # their queue still imports what all of them need
            return [statuses[job.run_id] for job in jobs]
        if is_late:
            message = f"no heartbeat from {', '.join(silent[left[0].run_id])} within {timeouts.START:g} s"
            raise JobFailed(
                message, f"see the logs in {left[0].run_dir}; if they are empty, the host is too busy: try again"
            )
        time.sleep(POLL)


def _silent(status: JobStatus) -> list[str]:
    """Return the names of the processes that should have a heartbeat by now, and have none."""
    return [
        process.name for process in status.processes
        if process.heartbeat_age is None and process.state is not State.QUEUED and not process.state.final
    ]  # fmt: skip


def _check_none_ended(job: Job, processes: Iterable[ProcessStatus]) -> None:
    """Raise JobFailed if a process ended by itself; a worker that was killed is left to the job's quorum.

    Args:
        processes: some of the job, rank 0 first.
    """
    for rank, process in enumerate(processes):
        killed = rank > 0 and process.cause is Cause.KILLED
        if process.state.final and process.state is not State.SUCCEEDED and not killed:
            why = process.reason or process.state.lower()
            message = f"{process.name} on {process.host} ended at its start: {why}"
            raise JobFailed(message, f"see {job.paths.process(process.name).log}")


def _roll_back(jobs: Sequence[Job], error: BaseException | None, progress: Progress) -> None:
    """Stop the processes of jobs that did not start; an error is shown, not raised."""
    for job in jobs:
        job.failure, job.submit_limit = INTERRUPTED, ""
        if isinstance(error, KuiperError) and not job.paths.stopped.exists():
            job.submit_limit = error.message if isinstance(error, SubmitLimit) else ""
            job.failure = NOT_SUBMITTED + error.message if job.submit_limit else error.message
        with contextlib.suppress(KuiperError):
            job.save()
    try:
        stop_all(jobs, grace=0.0, deliberate=False)
        ledger.update(jobs, submitter=None)
        watch.observe(jobs)
    except KuiperError as left:
        progress(f"some processes could not be stopped: {left}")
