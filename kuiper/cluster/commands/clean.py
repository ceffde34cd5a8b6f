"""Remove what finished jobs leave: old runs, code that no run uses, and processes of dead jobs."""

import json
import re
import secrets
import shutil
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from kuiper.agent.look import size
from kuiper.agent.protocol import CHECKPOINTS, Inventory
from kuiper.cluster.files import names_locked
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import try_each
from kuiper.cluster.paths import PACK, code_folder, log_path_of
from kuiper.cluster.prepare.code import is_leased, live_leases
from kuiper.cluster.runs import ledger, watch
from kuiper.cluster.runs.active import is_removable
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.runs.stop import end_old_processes, on_nodes, stop, sweep
from kuiper.cluster.runs.studies import remove_empty, remove_reusing
from kuiper.cluster.runs.submits import readers, remove_without_runs
from kuiper.cluster.study.search.state import record_of
from kuiper.compat.formats import read_json
from kuiper.errors import ConflictError, KuiperError
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

TIMEOUT = 120.0
GRACE = 2.0
NOWHERE = "/nonexistent"
ASIDE = 'mv -- "$1" "$2" || test ! -e "$1"'
"""Succeeds if the folder is gone: hosts may share it, and another `clean` may run at the same time."""
REMOVE_EMPTY = f'test "$(ls -A -- "$1")" != {PACK} || rm -rf -- "$1/{PACK}"; rmdir -- "$1"'
"""Removes the folder of a job or study that has no runs left."""
RENAME = "import os, sys; os.rename(*sys.argv[1:])"
"""Unlike `mv`, it never moves a folder into another one; macOS has no `mv -T`."""
BACK = f'test ! -e "$2" || "$3" -I -c "{RENAME}" "$2" "$1" 2> /dev/null || rm -rf -- "$2"'
"""Removes the moved copy if a submit has sent the same code again meanwhile."""


@dataclass(frozen=True)
class OldRun:
    """A run that ended long enough ago to be removed.

    Attributes:
        age: seconds since its last sign of life.
        bytes: its size on all hosts.
    """

    job: Job
    state: str
    age: float
    bytes: int

    @property
    def hosts(self) -> list[str]:
        """The hosts from which it is removed. It stays on those whose folders may belong to another project."""
        return [host_run.address.host for host_run in self.job.host_runs if self.job.owns(host_run)]


@dataclass(frozen=True)
class UnusedCode:
    """A code snapshot on a host that no run uses, apart from runs that are removed with it.

    Attributes:
        age: seconds since it was sent, or since a submit last used it.
    """

    address: Address
    folder: str
    bytes: int
    age: float


@dataclass(frozen=True)
class LeftoverProcesses:
    """Processes that carry the marker of a run that has ended."""

    job: Job
    host: str
    pids: list[int]


@dataclass
class Removable:
    """Everything that `clean` may remove, and what it leaves alone.

    Attributes:
        checkpoints: the runs that lose only their checkpoints, with the size of these.
        unknown_runs: run ids of live processes, by host, that are not on record here; they are left alone.
        submitters: the machine and folder of each of these runs, where its host knows them.
        failures: hosts that could not be inspected, and why.
        other_log_paths: log_paths of other runs on record, which were not inspected.
        current: the runs that are old enough, but that are still in use or have not been replaced.
    """

    runs: list[OldRun] = field(default_factory=list)
    checkpoints: list[OldRun] = field(default_factory=list)
    code: list[UnusedCode] = field(default_factory=list)
    leftovers: list[LeftoverProcesses] = field(default_factory=list)
    unknown_runs: dict[str, list[str]] = field(default_factory=dict)
    submitters: dict[str, str] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    other_log_paths: list[str] = field(default_factory=list)
    current: list[Job] = field(default_factory=list)


def find_removable(older_than: float, log_path: Path | None = None, only: Sequence[Job] = ()) -> Removable:
    """Inspect every host that a job on record used; changes nothing.

    Args:
        older_than: minimum seconds since the end of a run, or since its code was sent.
        log_path: only runs in it, and the hosts that they used; None for all runs.
        only: just these runs, and the code that only they use. Otherwise the current runs stay.

    Raises:
        ConflictError: one of `only` is active.
    """
    everything, found = ledger.jobs(), Removable()
    jobs = list(only) or _in_log_path(everything, log_path)
    if not only:
        found.other_log_paths = sorted({str(job.paths.log_path) for job in everything if job not in jobs})
    statuses = watch.observe(jobs, detailed=True)
    log_paths = {job.paths.log_path for job in jobs}
    if only:
        _refuse_active(jobs, statuses)
    else:
        log_paths.update([log_path] if log_path else ledger.log_paths())
    there = _inventories(jobs, log_paths, found)
    known = Counter(job.run_id for job in everything)
    needed = _needed_by_searches([job for job in everything if job.paths.log_path in log_paths])
    current = set() if only else _current(everything, zip(jobs, statuses, strict=True))
    for job, status in zip(jobs, statuses, strict=True):
        if not is_removable(status) or any(host_run.address not in there for host_run in job.host_runs):
            continue
        is_shared = job.origin or job.found or known[job.run_id] > 1  # Its processes may be another project's.
        try:
            found.leftovers.extend(() if is_shared else _leftovers(job, status, there))
        except KuiperError as error:  # processes may be left there, so the run stays on record
            found.failures.append(error.message)
            continue
        age = _age(job, status)
        if age >= older_than and job.run_id not in needed and all(_as_laid_out(job, run) for run in job.host_runs):
            if job.run_dir in current:
                found.current.append(job)
            else:
                found.runs.append(OldRun(job, status.state.value, age, _bytes_of(job, there)))
    found.code = _unused_code(there, found.runs, older_than, only_of_runs=bool(only))
    if not only:
        _note_unknown_runs(there, known, found)
    return found


def _current(jobs: Sequence[Job], seen: Iterable[watch.Seen]) -> set[Path]:
    """Return the directories of each job's newest result, of the runs of latest submits, and of their parents.

    Runs of one name with other settings or code are different jobs: options may have set them, or an edit be undone.
    """
    results = [(job, status) for job, status in seen if status.state is State.SUCCEEDED and not job.smoke]
    results.sort(key=lambda pair: not pair[1].degraded)  # A degraded run replaces no complete one.
    code = {job.run_dir: (read_json(job.paths.code) or {}).get("digest") for job, _ in results}
    used = set({(job.run_dir.parent, job.spec_hash, code[job.run_dir]): job.run_dir for job, _ in results}.values())
    used |= {run_dir for log_path in {job.paths.log_path for job in jobs} for run_dir in readers(log_path)}
    for job in reversed(jobs):  # A fork is newer than its parent.
        if job.run_dir in used and not job.series:
            with suppress(KuiperError, KeyError, TypeError):  # It is no fork, or its config.yaml is damaged.
                parent = ledger.config_of(job)["job"]["parent"]["run_id"]
                used.update(other.run_dir for other in jobs if other.run_id == parent)
    return used


def _inventories(jobs: Sequence[Job], log_paths: Iterable[Path], found: Removable) -> dict[Address, Inventory]:
    """Return the inventory of each host that answers, and add the errors of the others to `found`."""
    here = [Address(LOCAL, base=str(path)) for path in log_paths]  # on this machine, a log_path is kuiper's folder
    addresses = list(dict.fromkeys([*(host_run.address for job in jobs for host_run in job.host_runs), *here]))
    reports = dict(zip(addresses, try_each(_inventory, addresses), strict=True))
    found.failures += _messages(reports.values())
    return {address: report for address, report in reports.items() if not isinstance(report, KuiperError)}


def _leftovers(job: Job, status: JobStatus, there: Mapping[Address, Inventory]) -> Iterator[LeftoverProcesses]:
    """Yield the processes that a finished job still has on its hosts, and then on the nodes of its scheduler."""
    for host_run in job.host_runs:
        if pids := there[host_run.address]["marked"].get(job.run_id):
            yield LeftoverProcesses(job, host_run.address.host, pids)
    nodes = map(json.loads, on_nodes(job, status, "inventory", NOWHERE, NOWHERE))
    left = {node["node"]: node["marked"].get(job.run_id) for node in nodes}
    yield from (LeftoverProcesses(job, node, pids) for node, pids in left.items() if pids)


def _bytes_of(job: Job, there: Mapping[Address, Inventory]) -> int:
    away = [there[host_run.address]["runs"].get(host_run.run_dir) for host_run in filter(job.owns, job.host_runs)]
    each = {tuple(about["file"]): about["bytes"] for about in away if about}  # hosts may share it
    return sum(each.values()) + size(str(job.run_dir))


def _unused_code(
    there: Mapping[Address, Inventory], removed: Sequence[OldRun], older_than: float, only_of_runs: bool
) -> list[UnusedCode]:
    """Return the copies of code that only the removed runs use. `only_of_runs` keeps those that no run uses."""
    run_dirs = {str(old.job.run_dir) for old in removed}
    run_dirs |= {host_run.run_dir for old in removed for host_run in filter(old.job.owns, old.job.host_runs)}
    unused: dict[tuple[int, ...], UnusedCode] = {}
    for address, report in there.items():
        leases = live_leases(report["code"])
        for folder, about in report["code"].items():
            is_free = run_dirs.issuperset(about["users"]) and not is_leased(folder, leases)
            if is_free and about["age"] >= older_than and (about["users"] or not only_of_runs):
                code = UnusedCode(address, folder, about["bytes"], about["age"])
                unused.setdefault(tuple(about["file"]), code)  # hosts that share it all list it
    return list(unused.values())


def _note_unknown_runs(there: Mapping[Address, Inventory], known: Iterable[str], found: Removable) -> None:
    for address, report in there.items():
        is_whole_host = address.host != LOCAL or not address.base  # not only a log_path
        if is_whole_host and (unknown_runs := sorted(set(report["marked"]).difference(known))):
            found.unknown_runs[address.host] = unknown_runs
            found.submitters |= {run_id: name for run_id, name in report.get("submitters", {}).items() if name}


def find_checkpoints(older_than: float, log_path: Path | None = None, only: Sequence[Job] = ()) -> Removable:
    """List the runs that have succeeded and still have checkpoints, given the arguments of `find_removable`.

    Degraded runs and those of a search are left out, because `resume` continues them from their checkpoints.
    """
    jobs, found = list(only) or _in_log_path(ledger.jobs(), log_path), Removable()
    statuses = watch.observe(jobs, detailed=True)
    if only:
        _refuse_active(jobs, statuses)
    for job, status in zip(jobs, statuses, strict=True):
        is_finished = status.state is State.SUCCEEDED and is_removable(status) and not status.degraded
        if is_finished and _age(job, status) >= older_than and not (job.series and record_of(job.series, [job])):
            try:
                used = sum(_disk_usage(address, folder) for address, folder in _checkpoint_folders(job))
            except KuiperError as error:
                found.failures.append(error.message)
                continue
            if used:
                found.checkpoints.append(OldRun(job, status.state.value, _age(job, status), used))
    return found


def _checkpoint_folders(job: Job) -> list[tuple[Address, str]]:
    """Return the checkpoint folders that belong to a run, on its hosts and here, that of rank 0 first."""
    folders = []
    for process in job.processes:
        host_run = job.host_run(process)
        if host_run.address.host != LOCAL and job.owns(host_run) and _as_laid_out(job, host_run):
            folders.append((host_run.address, str(job.at(process).folder / CHECKPOINTS)))
        folders.append((Address(LOCAL), str(job.paths.process(process.name).folder / CHECKPOINTS)))
    return folders


def _disk_usage(address: Address, folder: str) -> int:
    """Return the bytes in a folder on a host; 0 if it does not exist."""
    if address.host == LOCAL:
        return size(folder)
    words = connect(address).run(["du", "-sk", "--", folder], TIMEOUT).out.split()
    return int(words[0]) * 1024 if words else 0


def _in_log_path(jobs: Sequence[Job], log_path: Path | None) -> list[Job]:
    return [job for job in jobs if log_path is None or job.paths.log_path == log_path]


def _age(job: Job, status: JobStatus) -> float:
    return time.time() - (max(one.last_active for one in status.processes) or job.created)


def _refuse_active(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> None:
    for job, status in zip(jobs, statuses, strict=True):
        if status.phase.is_active:
            remedy = f"nothing was removed; stop it first: `kuiper stop {job.run_id}`"
            raise ConflictError(f"{job.job_name} {job.run_id} is {status.state}", remedy)


def _inventory(address: Address) -> Inventory:
    """List the code, run directories and marked processes that kuiper has on a host."""
    base = PurePosixPath(address.base or NOWHERE)
    folders = (code_folder(Path(base)), base) if address.host == LOCAL else (base / "code", base / "runs")
    host = connect(address)
    done = host.run([host.python, "-I", host.agent, "inventory", *map(str, folders)], TIMEOUT)
    report: Inventory = json.loads(done.checked(f"{address.host}: kuiper's folders there cannot be listed").out)
    return report


def _messages(results: Iterable[object]) -> list[str]:
    return [result.message for result in results if isinstance(result, KuiperError)]


def _needed_by_searches(jobs: Sequence[Job]) -> set[str]:
    """Return the ids of all runs of the searches that have an active run. Their next decisions need every score."""
    seen = watch.observe_unfinished([job for job in jobs if job.series])
    active = (job for job, status in seen if status.phase.is_active)
    studies = {(job.series, job.paths.log_path): job for job in active}
    searches = (job for job in studies.values() if record_of(job.series, [job]))
    return {run.run_id for job in searches for run in ledger.find(job.series, job.project)}


def _as_laid_out(job: Job, host_run: ledger.HostRun) -> bool:
    """True if a run directory on another host has the path that kuiper gives it; no other folder is ever removed."""
    expected = PurePosixPath(host_run.address.base, "runs", job.job_name, job.run_id)
    return host_run.address.host == LOCAL or re.sub(r"\+\d+$", "", host_run.run_dir) == str(expected)


def remove(found: Removable) -> list[str]:
    """End leftover processes, then remove the runs, then the code; returns the failures.

    Everything is checked again before it is changed: a run may have been resumed meanwhile.
    """
    jobs = list({leftover.job.run_id: leftover.job for leftover in found.leftovers}.values())
    results = try_each(_end_leftovers, jobs) + try_each(_remove_run, found.runs)
    results += try_each(_remove_checkpoints, found.checkpoints)
    for log_path in {old.job.paths.log_path for old in found.runs}:
        remove_reusing(log_path)
        remove_without_runs(log_path)
    addresses = list(dict.fromkeys(one.address for one in found.code))
    return _messages(results + try_each(lambda address: _remove_code(address, found.code), addresses))


def _still_ended(job: Job) -> bool:
    """True if the job has ended, or another `clean` has removed it."""
    now = ledger.load(job.run_dir)
    if now is None:
        return not job.run_dir.exists()
    return is_removable(watch.observe([now], detailed=True)[0])


def _end_leftovers(job: Job) -> None:
    with names_locked([job.lock]):  # no resume can start between check and stop
        if _still_ended(job):
            sweep(job, stop(job, GRACE))


def _remove_checkpoints(old: OldRun) -> None:
    job = old.job
    with names_locked([job.lock]):
        if not _still_ended(job):
            raise ConflictError(f"{job.job_name} {job.run_id} is running again: its checkpoints were not removed", "")
        for address, folder in _checkpoint_folders(job):
            _run(address, "rm", "-rf", "--", folder)


def _remove_run(old: OldRun) -> None:
    """Remove a run from its hosts first, then here: its record stays until nothing else is left."""
    job = old.job
    with names_locked([job.lock]):
        if not _still_ended(job):
            raise ConflictError(f"{job.job_name} {job.run_id} is running again: it was not removed", "")
        if not job.origin:
            end_old_processes([job])
        former = [run for run in job.former if _as_laid_out(job, run) and run.address.host not in job.given_up]
        for host_run in (*former, *job.host_runs):
            if host_run.address.host != LOCAL and job.owns(host_run):
                _run(host_run.address, "rm", "-rf", "--", host_run.run_dir)
                above = PurePosixPath(host_run.run_dir)
                while above.parent != log_path_of(PurePosixPath(host_run.run_dir)):
                    above = above.parent
                    connect(host_run.address).run(["sh", "-c", REMOVE_EMPTY, "sh", str(above)], TIMEOUT)
        try:
            for path in list(job.run_dir.glob("*")):  # empty if another `clean` was faster
                if path != job.paths.job:  # the record goes last, so that an interrupted removal can be repeated
                    shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()
            if job.run_dir.exists():
                shutil.rmtree(job.run_dir)
        except OSError as error:
            raise KuiperError(f"cannot remove {job.run_dir}: {error.strerror or error}") from error
        remove_empty(job.run_dir)


def _remove_code(address: Address, code: Sequence[UnusedCode]) -> None:
    """Remove code that is still unused and that no submit has leased (see `Lease`).

    Each folder is renamed, checked once more, and then removed or renamed back. A submit takes a folder of that name
    for complete, so no folder is ever removed under its own name.
    """
    report, moved_to = _inventory(address), {}
    for one in code:
        still = report["code"].get(one.folder) if one.address == address else None
        if still and still["age"] >= one.age and _is_free(one.folder, report):  # else a submit has just leased it
            moved_to[one.folder] = str(PurePosixPath(one.folder).with_name(f".{secrets.token_hex(4)}.gone"))
            _run(address, "sh", "-c", ASIDE, "sh", one.folder, moved_to[one.folder])
    report = _inventory(address) if moved_to else report
    for folder, moved in moved_to.items():
        if _is_free(folder, report):
            _run(address, "rm", "-rf", "--", moved)
        else:
            _run(address, "sh", "-c", BACK, "sh", folder, moved, connect(address).python)


def _is_free(folder: str, report: Inventory) -> bool:
    return folder not in report["used"] and not is_leased(folder, live_leases(report["code"]))


def _run(address: Address, *words: str) -> None:
    connect(address).run(words, TIMEOUT).checked(f"{address.host}: {words[0]} failed")
