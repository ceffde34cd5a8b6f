"""Keep the submitter's copies of records up to date, with one request per host that carries only what has changed."""

import base64
import json
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from kuiper.agent import timeouts
from kuiper.agent.fetch import EXIT, is_record, mark, records_in
from kuiper.agent.protocol import DESCRIPTION, STOPPED_ELSEWHERE
from kuiper.cluster.files import locked, make_folder, write_bytes
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_batches, in_parallel, try_each
from kuiper.cluster.paths import state_folder
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job, folders_by_address
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.runs.watch import Seen, copied_evaluation, has_only_copy, has_results, is_complete_copy, observe
from kuiper.errors import KuiperError
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

OF_SUBMITTER = (
    "setup.json", "code.json", "watcher.json", "recovery.json", "stopped", "servers", "workers", DESCRIPTION,
    STOPPED_ELSEWHERE,
)  # fmt: skip
"""Files that are never copied into a run directory. Some of them name commands, hosts and paths."""


class _Copy(NamedTuple):
    """A folder of a job on a host, and its copy on the submitter."""

    job: Job
    there: str
    here: Path
    final: bool


@contextmanager
def holding_checkpoints(jobs: Sequence[Job]) -> Iterator[dict[Address, dict[str, Any] | KuiperError]]:
    """Keep the current checkpoints of jobs readable within a block. Yield each host's answer to `hold`."""
    folders = folders_by_address(jobs)

    def ask(command: str, address: Address) -> dict[str, Any]:
        batches = in_batches(list(folders[address]))
        return {folder: held for some in batches for folder, held in ask_agent(address, command, some).items()}

    with locked(state_folder() / "locks" / ".fetch_checkpoints"):
        held = dict(zip(folders, try_each(lambda address: ask("hold", address), folders), strict=True))
        try:
            yield held
        finally:
            try_each(lambda address: ask("release", address), [one for one in held if isinstance(held[one], dict)])


def ask_agent(address: Address, command: str, words: Sequence[str]) -> dict[str, Any]:
    """Run a command of the agent and return its answer.

    Raises:
        HostError: the host cannot be reached, or the command fails.
    """
    host = connect(address)
    done = host.run([host.python, "-I", host.agent, command, *words], timeouts.FETCH)
    return dict(done.answer(f"{host.name}: the agent cannot read the run"))


def is_remote(job: Job) -> bool:
    """Tell if a process of the job writes its files on another host."""
    return any(process.host != LOCAL for process in job.processes)


def fetch_records(seen: Sequence[Seen], logs: bool = True) -> dict[str, str]:
    """Update the copies of the records of jobs. Those of a job that has ended are compared whole, and include logs.

    A host that did not answer when the job was observed is not asked.

    Args:
        logs: False leaves out logs, and of a running job all but rank 0, which has the evaluations.

    Returns:
        Why a host's records could not be fetched, by host.
    """
    copies: dict[Address, list[_Copy]] = {}
    for job, status in seen:
        for process in job.processes if logs or status.state.final else job.processes[:1]:
            is_silent = status.processes and not status.processes[process.rank].reached
            if process.host == LOCAL or process.host in job.given_up or is_silent:
                continue
            # A log that was collected earlier is completed, so that a log beside exit.json is always whole.
            final = status.state.final and (logs or job.paths.process(process.name).log.exists())
            host_run = job.host_run(process)
            own = copies.setdefault(host_run.address, [])
            own += [_Copy(job, host_run.run_dir, job.run_dir, final)] if process.rank == 0 else []
            own.append(_Copy(job, str(job.at(process).folder), job.paths.process(process.name).folder, final))
    failures = in_parallel(lambda address: _fetch_from(address, copies[address]), copies)
    return {address.host: failure for address, failure in zip(copies, failures, strict=True) if failure}


def update_copies(seen: Sequence[Seen]) -> dict[Path, str]:
    """Fetch the new evaluations of jobs that were just observed. A copy that is up to date needs no request.

    Returns:
        For each run directory that may still lack some, a sentence that says where its copy ends, and why.
    """
    behind = [(job, status) for job, status in seen if job.processes[0].host != LOCAL and _is_behind(job, status)]
    failures, old = fetch_records([pair for pair in behind if not has_only_copy(pair[0])], logs=False), {}
    for job, status in behind:
        host, last = job.processes[0].host, copied_evaluation(job)
        if host in job.given_up or (status.processes and not status.processes[0].reached):
            old[job.run_dir] = copy_text(job, f"{host} does not answer")
        elif host in failures:
            old[job.run_dir] = copy_text(job, failures[host])
        elif has_only_copy(job) or (job.final and (last != status.evaluation or not _has_perf(job))):
            old[job.run_dir] = copy_text(job, f"the run's files are gone from {host}")
    return old


def update_copies_in(run_dirs: Sequence[Path]) -> dict[Path, str]:
    """Like `update_copies`, for run directories. One from another place may be a stranger's: no host is asked."""
    jobs = [job for job in map(ledger.load, run_dirs) if job and job.processes[0].host != LOCAL]
    own = [job for job in jobs if not (job.origin or is_complete_copy(job))]
    old = update_copies(list(zip(own, observe(own), strict=True)))
    moved = [job for job in jobs if job.origin and not is_complete_copy(job)]
    return old | {job.run_dir: copy_text(job, f"`kuiper collect {job.run_id}` fetches the rest") for job in moved}


def _is_behind(job: Job, status: JobStatus) -> bool:
    if job.final:
        return not is_complete_copy(job)
    if not status.processes[0].reached or has_only_copy(job):
        return not (status.state is State.SUCCEEDED and has_results(job, None))
    return status.evaluation is not None and (
        status.state.final or status.evaluation != copied_evaluation(job) or not _has_perf(job)
    )


def _has_perf(job: Job) -> bool:
    return job.paths.process(job.processes[0].name).training_perf.exists()


def copy_text(job: Job, reason: str) -> str:
    """Say where this machine's copy of a job's evaluations ends, and why it has no more."""
    last = copied_evaluation(job) if _has_perf(job) else None
    end = f"ends at {ledger.unit_of(job)} {last['step']}" if last else "has no evaluation"
    return f"the local copy of {job.run_id} {end}: {reason}"


def _fetch_from(address: Address, copies: Sequence[_Copy]) -> str:
    """Update copies from one host. Return why that failed, or ""."""
    left = {copy.there: copy for copy in copies}
    try:
        with locked(host_lock(address)):
            requests = {there: _request(copy) for there, copy in left.items()}
            while left:
                words = next(in_batches([requests[there] for there in left]))
                answer = ask_agent(address, "records", words)
                if not answer:
                    raise ValueError("it is empty")
                for there, changes in answer.items():
                    copy = left.pop(there)
                    if isinstance(changes, dict) and is_current(copy.job):
                        ignored = OF_SUBMITTER if copy.here == copy.job.run_dir else ()
                        _apply(copy.here, {name: each for name, each in changes.items() if name not in ignored})
    except KuiperError as error:
        return error.message
    except OSError as error:
        return f"cannot update {error.filename or 'the run directory'}: {error.strerror}"
    except (ValueError, KeyError, TypeError, zlib.error) as error:
        return f"{address.host}: the agent's answer cannot be read: {error!r}"
    return ""


def host_lock(address: Address) -> Path:
    """Return the lock to hold from reading a host's files to writing their copies, so that no older one is last."""
    return state_folder() / "locks" / f".fetch-{address.host}"


def is_current(job: Job) -> bool:
    """Return False if another command has removed, moved or resumed a job since it was loaded."""
    stored = ledger.load(job.run_dir)
    return stored is not None and (stored.host_runs, stored.resumes) == (job.host_runs, job.resumes)


def _request(copy: _Copy) -> str:
    names = records_in(str(copy.here), copy.final) if copy.here.is_dir() else []
    return json.dumps([copy.there, copy.final, {name: mark(str(copy.here / name), copy.final) for name in names}])


def _apply(folder: Path, changes: Mapping[str, Any]) -> None:
    """Write the changes in the reverse order of their reading: a copy with the `end` event or exit.json is complete."""
    for name in {EXIT, "error.json"} - changes.keys() if changes else ():  # of an earlier attempt
        (folder / name).unlink(missing_ok=True)
    for name, change in reversed(list(changes.items())):
        if not is_record(name, final=True):
            raise ValueError(f"{name} does not belong to this run")
        if change is None:
            continue
        offset, data = change[0], zlib.decompress(base64.b64decode(change[1]))
        if offset:
            with open(folder / name, "ab") as file:
                file.write(data)
        else:
            write_bytes(make_folder(folder) / name, data)


def missing_results(seen: Sequence[Seen], failures: Mapping[str, str]) -> dict[str, str]:
    """Return why a job that has succeeded has no results here, by run id, after `fetch_records` returned `failures`."""
    missing = {}
    for job, status in seen:
        first, unreached = job.processes[0], [one.reason for one in status.processes[:1] if not one.reached]
        expected = status.state is State.SUCCEEDED and first.host != LOCAL and (status.evaluation or unreached)
        if expected and not has_results(job, status.evaluation):
            gone = f"{first.host} no longer has them in {job.at(first).folder}"
            missing[job.run_id] = unreached[0] if unreached else failures.get(first.host, gone)
    return missing
