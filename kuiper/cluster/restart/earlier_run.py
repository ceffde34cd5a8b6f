"""Prepare an earlier run for `resume` or `retry`, whichever release started it.

Release 0.1.0 copied its code to other hosts only. On the submitter's machine it ran the installed package, which an
upgrade replaces. Such a run gets a snapshot now: of its own code if that is still in place, and else of today's.
"""

import json
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from typing import Any, cast

from kuiper.agent import copies
from kuiper.agent.protocol import RECIPE, Order
from kuiper.agent.survey import PREFIX
from kuiper.cluster.files import read_json
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.host import Host
from kuiper.cluster.hosts.parallel import Session, in_parallel, on_host
from kuiper.cluster.paths import code_folder
from kuiper.cluster.prepare.code import Lease, Snapshot, is_whole, pack_again, refresh
from kuiper.cluster.prepare.data import copy, sources_of
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.own_modules import path_module_files
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.progress import Progress
from kuiper.cluster.restart.stored_spec import setup_of, submitter_spec
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.runs.relocation import Relocation
from kuiper.compat import formats, tokenizers_shim
from kuiper.compat.configs import upgraded_config
from kuiper.errors import HostError, KuiperError, SpecError, Unreachable
from kuiper.identity.code_digest import MANIFEST, changes, contents_of
from kuiper.identity.environment import drift, environment
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import PlacedProcess
from kuiper.spec.weights import FOLDER as WEIGHTS

Orders = Mapping[str, Order]
REMEDY = "submit the job again: that uses the current code"
ONLY_IN_0_1 = "kuiper/cluster/agent.py"
NEEDS_TOKENIZERS_1 = ("kuiper/data/tokens.py", "fa37c810b5316cff62b6")
"""Name and digest of the file of release 0.2.0 that needs `tokenizers_shim`."""


@dataclass(frozen=True)
class EarlierRun:
    """Everything needed to start the processes of an earlier run again.

    Attributes:
        config: its resolved configuration.
        orders: contents of agent.json by the name of the process.
        record: of the code that will run; see `Snapshot.record`.
        hosts: by name, each with the folder of that code.
        restaged: True if the run has a new snapshot, which its stored files do not name yet.
    """

    config: dict[str, Any]
    orders: dict[str, Order]
    record: Mapping[str, Any]
    hosts: dict[str, PreparedHost]
    restaged: bool = False

    def overrides(self, process: str) -> Order:
        """Return entries of agent.json that turn off what 0.1.0 lacks: warm starts, reporting a failure, and IPv6."""
        if ONLY_IN_0_1 not in self.record.get("files", ()):
            return {}
        listen = self.orders[process]["listen"]
        return {"warm": None, "server": None, "listen": listen and listen | {"address": listen["address"] or "0.0.0.0"}}


def read_orders(job: Job) -> dict[str, Order]:
    """Read agent.json of every process, by the name of the process.

    Raises:
        Unreachable: a host cannot be reached.
        SpecError: the file cannot be read.
    """

    def read(process: PlacedProcess) -> Order:
        try:
            order: dict[str, Any] = json.loads(job.host(process).get(job.at(process).agent))
        except Unreachable:
            raise
        except (HostError, ValueError) as error:
            said = error.message if isinstance(error, HostError) else f"{job.at(process).agent}: {error}"
            raise SpecError(f"the run {job.run_id} is not whole any more: {said}", "submit the job again") from error
        found = cast(Order, formats.unstamped(job.at(process).agent, order))
        return _for_this_machine(found, job) if process.host == LOCAL else found

    return dict(zip((one.name for one in job.processes), in_parallel(read, job.processes), strict=True))


def _for_this_machine(order: Order, job: Job) -> Order:
    """Point a local process at this copy of its project. It gets this interpreter unless its spec chose one."""
    python, *arguments = order["argv"]
    if job.origin:
        relocation = Relocation.of(job.run_dir)
        python, code = relocation.path(python), relocation.path(order["cwd"])
        order = order | {"cwd": code}
        if paths := order["env"].get("PYTHONPATH"):
            paths = os.pathsep.join([code, *map(relocation.path, paths.split(os.pathsep)[1:])])
            order["env"] = order["env"] | {"PYTHONPATH": paths}
    is_gone = os.path.isabs(python) and not os.path.exists(python)
    if order.get("choose_python", True) and (job.origin or is_gone):
        python = sys.executable
    return order | {"argv": [python, *arguments]}


def follow_project(jobs: Sequence[Job], progress: Progress) -> None:
    """Copy the `data` of relocated jobs to its new path on their hosts, and report other libraries on this machine."""
    if not (jobs := [job for job in jobs if job.origin]):
        return
    addresses = {run.address for job in jobs for run in filter(job.folders, job.host_runs) if run.address.host != LOCAL}
    if not addresses:
        recorded = read_json(jobs[0].paths.environment)
        if recorded and (other := drift(recorded, environment())):
            progress(f"warning: results may not be bitwise identical here: {', '.join(other)}")
    elif jobs[0].paths.setup.exists() and setup_of(jobs[0])["spec"].get("data"):
        for source in sources_of(submitter_spec(jobs[0]), {address.host for address in addresses}):
            for address in addresses:
                progress(f"{source.label}: {copy(connect(address), source, Session(progress))}", address.host)


def prepare_again(
    job: Job, config: dict[str, Any], orders: dict[str, Order], lease: Lease, progress: Progress
) -> EarlierRun:
    """Make sure that every host has the code for a run, and lease it. The run directory is not changed.

    Raises:
        SpecError: the code is missing or changed on a host.
        HostError: a host cannot be reached.
    """
    for process in job.processes:
        if process.host == LOCAL and "after" in orders[process.name]:  # a key that only 0.1.0 wrote
            snapshot = _snapshot_in_place(job, config, Path(orders[process.name]["cwd"]), progress)
            return _restaged(job, config, orders, snapshot, lease)
    folders, record = code_folders(job, orders, lease), record_of(job)
    hosts = {one.host: PreparedHost.of_run(job.host_run(one), folders[one.host]) for one in job.processes}
    if NEEDS_TOKENIZERS_1 in record.get("files", {}).items() and config["conf"]["dataset"].get("tokenizer"):
        shim = Path(tokenizers_shim.__file__).read_bytes()
        in_parallel(lambda host: connect(host.address).put(shim, host.code / "tokenizers.py"), hosts.values())
    return EarlierRun(config, orders, record, hosts)


def _snapshot_in_place(job: Job, config: Mapping[str, Any], checkout: Path, progress: Progress) -> Snapshot:
    """Pack the user's modules, and the package of a run of 0.1.0 if `checkout` still has it, or else today's."""
    allow, beside = config["job"]["allow"], Path(config["job"]["spec_folder"])
    if allow and not beside.is_dir():
        raise SpecError(f"the modules of {job.run_id} were in {beside}, which is gone", "restore that folder")
    recorded = record_of(job).get("files", {})
    names = {"files": [*recorded, *path_module_files(beside, allow)]}
    today = pack_again(names, beside if allow else None, allow, job.paths.log_path)
    own = {name: data for name, data in today.contents.items() if not name.startswith("kuiper/")}
    if edited := [name for name in own if name in recorded and recorded[name] != today.record["files"][name]]:
        progress(f"{job.job_name} has no copy of its modules, and uses the edited {', '.join(edited)}")
    package = {name: digest for name, digest in recorded.items() if name.startswith("kuiper/")}
    found = Snapshot({name: (checkout / name).read_bytes() for name in package if (checkout / name).is_file()})
    if package and found.record["files"] == package:
        return replace(today, contents=dict(sorted((found.contents | own).items())), git=None)
    progress(f"{job.job_name} was started by kuiper 0.1.0, which kept no copy of its code: it uses the current code")
    return today


def _restaged(job: Job, config: dict[str, Any], orders: Orders, snapshot: Snapshot, lease: Lease) -> EarlierRun:
    """Install a snapshot on all hosts of a run, and point its processes at it."""
    log_path = str(job.paths.log_path)
    hosts = {run.address.host: PreparedHost.at(run.address, snapshot.digest, log_path) for run in job.host_runs}
    in_parallel(lambda host: host.install(snapshot, lease), hosts.values())
    moved = {}
    for process in job.processes:
        order = orders[process.name].copy()
        order.pop("after", None)
        code = str(hosts[process.host].code)
        moved[process.name] = order | {"cwd": code, "env": order["env"] | {"PYTHONPATH": code, "PYTHONSAFEPATH": "1"}}
    config = config if ONLY_IN_0_1 in snapshot.contents else upgraded_config(config)
    return EarlierRun(config, moved, snapshot.record, hosts, restaged=True)


def code_folders(job: Job, orders: Orders, lease: Lease) -> dict[str, Path]:
    """Return the folder of a run's code on each host, and lease it there with the run's environment.

    Args:
        orders: contents of agent.json by the name of the process.
        lease: the leases of this command.

    Raises:
        SpecError: it is missing or changed on a host.
        HostError: a host cannot be reached.
    """
    folders = {process.host: Path(orders[process.name]["cwd"]) for process in job.processes}
    pythons = {process.host: Path(orders[process.name]["argv"][0]) for process in job.processes}
    addresses = {host_run.address.host: host_run.address for host_run in job.host_runs}
    digest = record_of(job).get("digest", "")

    def check(name: str) -> None:
        folder, where = folders[name], f"{name}: the code that {job.run_id} ran"
        with on_host(name):
            is_there = lease.acquire(addresses[name], folder)
            if not (is_there if name == LOCAL else _restore(job, connect(addresses[name]), folder, is_there)):
                raise SpecError(f"{where} is gone from {folder}", REMEDY)
        if name == LOCAL and (copies.refresh(str(folder)) or not is_whole(folder, digest)):
            raise SpecError(f"{where}, {digest}, is not what is in {folder} now", REMEDY)
        environment = pythons[name].parent.parent
        is_ours = environment.name.startswith(PREFIX) and environment.parent.name == folder.parent.name
        if is_ours and not lease.acquire(addresses[name], environment, RECIPE):
            raise SpecError(
                f"{name}: the environment that {job.run_id} ran in is gone from {environment}",
                "`kuiper setup` with the job's spec restores it if this machine has the same package versions as then; "
                "otherwise submit the job again",
            )

    keys = {name: (addresses[name], folders[name], pythons[name], digest) for name in folders}
    if unchecked := [name for name in folders if keys[name] not in lease.checked]:
        restore_here(job)
        in_parallel(check, unchecked)
    lease.checked.update(keys.values())
    return folders


def restore_here(job: Job) -> None:
    """Replace the files that this machine's copy of a run's code has lost, if their originals are unchanged."""
    record = record_of(job)
    folder, names = code_folder(job.paths.log_path) / record.get("digest", ""), record.get("files", {})
    if not names or not copies.refresh(str(folder)):
        return
    with suppress(KuiperError, OSError, KeyError):  # An original is gone too.
        beside = Path(record["beside"]) if record.get("beside") else None
        today = pack_again(record, beside, config_of(job)["job"]["allow"], job.paths.log_path)
        files = today.contents | {name: (folder / name).read_bytes() for name in names if (folder / name).is_file()}
        if (snapshot := replace(today, contents={name: files[name] for name in sorted(names)})).digest == folder.name:
            snapshot.install_here(folder)


def _restore(job: Job, host: Host, folder: Path, is_there: bool) -> bool:
    """Replace what a host has lost of a run's code from the copy on this machine. Return False if that fails."""
    missing = refresh(host, folder) if is_there else None
    kept = code_folder(job.paths.log_path) / folder.name
    if missing != [] and is_whole(kept, folder.name):
        Snapshot(contents_of(kept)).install(host, PurePosixPath(folder))
        return True
    return missing in ([], [MANIFEST])  # The first releases wrote no manifest.


def record_of(job: Job) -> Mapping[str, Any]:
    """Read the record of a run's code (see `Snapshot.record`); empty if it is missing."""
    record = read_json(job.paths.code) or {}
    if job.origin and record.get("beside"):
        relocation = Relocation.of(job.run_dir)
        paths = {name: relocation.path(path) for name, path in record.get("paths", {}).items()}
        return record | {"beside": relocation.path(record["beside"]), "paths": paths}
    return record


def report_changes(job: Job, allow: list[str], progress: Progress) -> None:
    """Report that the code on this machine has changed since an earlier run, which keeps its own."""
    old = record_of(job)
    beside = old.get("beside")
    with suppress(KuiperError, OSError):  # the spec's folder may be gone
        now = pack_again(old, Path(beside) if beside else None, allow, job.paths.log_path).record
        unread = UsedCode(job.run_dir).unread_extra_files()
        count = sum(not name.startswith(f"{WEIGHTS}/") for name in changes(old, now).keys() - unread) if old else 0
        if count:
            files = "file" if count == 1 else "files"
            fork = f"`kuiper fork {job.run_id}` continues from a checkpoint"
            verb = fork if job.kind.has_checkpoints else "`kuiper submit` runs"
            progress(
                f"{count} {files} of the code here changed since {job.run_id}: this run uses the code of that time; "
                f"{verb} with the new code"
            )
