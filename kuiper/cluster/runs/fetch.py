"""Keep the submitter's copies of records up to date, with one request per host that carries only what has changed."""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from kuiper.agent import timeouts
from kuiper.agent.fetch import EXIT, is_record, mark, records_in
from kuiper.cluster.files import locked, make_folder, write_bytes
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_batches, in_parallel
from kuiper.cluster.paths import state_folder
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.watch import Seen, has_results
from kuiper.errors import HostError, KuiperError
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL


class _Copy(NamedTuple):
    """A folder of a job on a host, and its copy on the submitter."""

    job: Job
    there: str
    here: Path
    final: bool


def ask_agent(address: Address, command: str, words: Sequence[str]) -> dict[str, Any]:
    """Run a command of the agent and return its answer.

    Raises:
        HostError: the host cannot be reached, or the command fails.
    """
    host = connect(address)
    done = host.run([host.python, "-I", host.agent, command, *words], timeouts.FETCH)
    try:
        if not done.code:
            return dict(done.json())
    except ValueError:
        pass
    raise HostError(f"{host.name}: the agent cannot read the run: {(done.err or done.out).strip()[-300:]}", "")


def is_remote(job: Job) -> bool:
    """Tell if a process of the job writes its files on another host."""
    return any(process.host != LOCAL for process in job.processes)


def fetch_records(seen: Sequence[Seen]) -> dict[str, str]:
    """Update the copies of the records of jobs. Those of a job that has ended are compared whole, and include logs.

    A host that did not answer when the job was observed is not asked.

    Returns:
        Why a host's records could not be fetched, by host.
    """
    copies: dict[Address, list[_Copy]] = {}
    for job, status in seen:
        for process in job.processes:
            is_silent = status.processes and not status.processes[process.rank].reached
            if process.host == LOCAL or process.host in job.given_up or is_silent:
                continue
            host_run, final = job.host_run(process), status.state.final
            own = copies.setdefault(host_run.address, [])
            own += [_Copy(job, host_run.run_dir, job.run_dir, final)] if process.rank == 0 else []
            own.append(_Copy(job, str(job.at(process).folder), job.paths.process(process.name).folder, final))
    failures = in_parallel(lambda address: _fetch_from(address, copies[address]), copies)
    return {address.host: failure for address, failure in zip(copies, failures, strict=True) if failure}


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
                        _apply(copy.here, changes)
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
