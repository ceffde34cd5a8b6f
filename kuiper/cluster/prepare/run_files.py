"""Files of a run before its start, on every host, as data."""

import json
import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from itertools import batched
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper import registry
from kuiper.agent import timeouts
from kuiper.agent.files import write_bytes
from kuiper.agent.protocol import FIXED, Listen, MemoryOrder, Order
from kuiper.cluster.hosts.agent import agent_folder
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel, on_host
from kuiper.cluster.launchers.choice import launcher_of
from kuiper.cluster.paths import RunPaths, code_folder
from kuiper.cluster.prepare.code import SPEC
from kuiper.cluster.prepare.gpus import gpu_orders
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.survey import guarded
from kuiper.cluster.progress import Progress
from kuiper.cluster.runs.ledger import Job, read_kept
from kuiper.compat import formats
from kuiper.errors import FINAL
from kuiper.identity.code_digest import file_digest
from kuiper.kinds import kind_of
from kuiper.results.conditions import SPLIT, SPLIT_FILE
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import PlacedProcess
from kuiper.spec.weights import parent_folder, staged_name

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

YEAR = 365 * 86400.0
LOOPBACK = "127.0.0.1"
PRIVATE = 0o600
HANG_SECONDS, HANG_FACTOR = 600.0, 10.0
WARM = "kuiper.warm"
"""The module that a process of many has imported before it is forked."""


@dataclass(frozen=True)
class File:
    """One file on one host.

    Attributes:
        shared_in: for a file on this machine that many runs have, the folder of the copy to which it is a hard link.
        closes_folder: the permissions that its folder loses before anything is written there.
    """

    address: Address
    path: Path
    data: bytes = field(repr=False)
    mode: int = 0o644
    shared_in: Path | None = None
    closes_folder: int = 0


def write_files(files: list[File], progress: Progress) -> None:
    """Write files, on all hosts in parallel.

    Raises:
        HostError, KuiperError: a file cannot be written.
    """
    by_host: dict[Address, list[File]] = {}
    for file in files:
        unwritten = by_host.setdefault(file.address, [])
        if not (file.shared_in and _link(file, file.shared_in)):
            unwritten.append(file)

    def put(address: Address) -> None:
        with on_host(address.host):
            _close_folders(address, by_host[address])
            connect(address).put_all([(file.data, file.path, file.mode) for file in by_host[address]])
        if address.host != LOCAL or len(by_host) == 1:
            progress("staged", address.host)

    in_parallel(put, by_host)


def _close_folders(address: Address, files: Sequence[File]) -> None:
    for bits, who in ((0o070, "g="), (0o007, "o=")):
        for folders in batched(
            (str(file.path.parent) for file in files if file.closes_folder & bits), 200, strict=False
        ):
            script = f'mkdir -p -- "$@" && chmod {who} "$@"'
            done = connect(address).run(["sh", "-c", script, "sh", *folders], timeouts.START)
            done.checked(f"{address.host}: cannot make {folders[0]} as private as the spec", "check exp_path")


def _link(file: File, folder: Path) -> bool:
    """Make a new file a hard link to its copy in a folder. Return False where that is impossible."""
    shared = folder / f".{file_digest(file.data)}{file.path.suffix}"
    try:
        if not shared.exists() or shared.read_bytes() != file.data:
            write_bytes(str(shared), file.data)
        os.utime(shared)  # Scratch file systems purge by age.
        file.path.hardlink_to(shared)
    except OSError:
        return False
    return True


def setup_file(job: Job, spec: Spec, about: Mapping[str, Any]) -> File:
    """Return setup.json of a run, which restart/stored_spec.py reads.

    Args:
        about: the entries that a move does not change. `parallel` is that of the run's study, `memory` is its
            `MemoryOrder`, and `experiment` has `study` and `job_conf` after all overrides. A run with checkpoints
            also has `job_conf`, with the study's values, and `options`, its keys that came from the command line.
    """
    record = formats.stamped(job.paths.setup, {**about, "path": str(spec.path), "spec": setup_keys(spec)})
    return File(Address(LOCAL), job.paths.setup, json.dumps(record).encode())


def setup_keys(spec: Spec) -> dict[str, Any]:
    """Return the keys of a spec that setup.json holds: where and how its job runs."""
    left_out = ("study", "defaults") if spec.launcher else ("study", "defaults", "launcher")
    data = {key: value for key, value in spec.document.data.items() if key not in left_out}
    data |= {"mode": spec.mode, "job_conf": {key: value for key, value in spec.job_conf.items() if key == "device"}}
    if spec.secrets:  # also those that job_conf reads
        data["secrets"] = spec.secrets
    if spec.is_script:
        data["job_conf"]["script"] = {}
    for name, entries in (("ps_ip", spec.ps_ip), ("worker_ips", spec.worker_ips)):
        data[name] = [
            {key: value for key, value in asdict(one).items() if value} for one in entries if not spec.launcher
        ]
    return data


def queue_files(jobs: Sequence[Job], hosts: Mapping[str, PreparedHost]) -> list[File]:
    """List the files that tell each host's queue the order of new jobs. A single job needs none."""
    if not jobs[0].at_once:
        return []
    first = {host_run.address.host: job for job in reversed(jobs) for host_run in job.host_runs}
    return series_files(jobs, {host: series_path(job, hosts[host]) for host, job in first.items()})


def run_files(
    job: Job,
    written: Mapping[Path, bytes],
    config: Mapping[str, Any],
    code: Mapping[str, Any],
    prepared_hosts: Mapping[str, PreparedHost],
) -> list[File]:
    """List the files of a run directory, without those of its processes.

    Args:
        written: files that the user wrote, by path in the run directory: conf.yml, host files.
        code: the record of its snapshot.
    """
    from kuiper.config.compose import dump

    here, paths = Address(LOCAL), job.paths
    # Jobs would get a copy of any other file that is added to the snapshot.
    shared_in = code_folder(paths.log_path) / code["digest"] / "kuiper" if "digest" in code else None
    made = [
        *(File(here, path, data) for path, data in written.items()),
        File(here, paths.code, json.dumps(formats.stamped(paths.code, code)).encode(), shared_in=shared_in),
    ]
    about = {**config["job"], "code": code.get("digest"), "git": code.get("git")}
    configs = {
        host_run.address.host: (host_run.address, RunPaths(Path(host_run.run_dir)).config) for host_run in job.host_runs
    }
    first = {key: value for key, value in config.items() if key in ("format", "job")}
    shared = dump({key: value for key, value in config.items() if key not in first})  # long, and the same on all hosts
    configs.setdefault(LOCAL, (here, paths.config))  # without a process here, it equals that of the first host
    for host, (address, path) in configs.items():
        code_there = prepared_hosts[host if host in prepared_hosts else job.host_runs[0].address.host].code
        staged: dict[str, Any] = {"spec_folder": str(code_there / SPEC)}
        if weights := about.get("weights"):
            staged["weights"] = {**weights, "file": str(code_there / staged_name(weights))}
        if parent := about.get("parent"):
            staged["parent"] = {**parent, "folder": str(code_there / parent_folder(parent))}
        own = dump({**first, "job": {**about, **staged}})
        made.append(File(address, path, (own + shared).encode()))
        if SPLIT in about and host != LOCAL:
            split = job.run_dir / SPLIT_FILE
            made.append(File(address, path.with_name(SPLIT_FILE), written.get(split) or read_kept(split)))
    return made


def process_files(
    job: Job, config: Mapping[str, Any], orders: Mapping[str, Order], secrets: Mapping[str, str]
) -> list[File]:
    """List the files of a job's processes: certificates, secrets and agent.json.

    Args:
        orders: contents of agent.json by the name of the process.
    """
    first = orders[job.processes[0].name]
    certificates = _certificates(job, config, None if "gpu" in first else first["duration"], first["grace"])
    made = []
    for process in job.processes:
        address, own = job.host_run(process).address, job.at(process)
        made += [
            File(address, own.tls / name, data, PRIVATE) for name, data in certificates.get(process.name, {}).items()
        ]
        if secrets:
            made.append(File(address, own.secrets, json.dumps(secrets).encode(), PRIVATE))
        order = formats.stamped(own.agent, orders[process.name])
        made.append(File(address, own.agent, json.dumps(order, indent=2).encode()))
    for host_run in job.host_runs:
        address, folders = host_run.address, job.folders(host_run)
        needed = launcher_of(address).prepare(config, address.python, agent_folder(address), folders)
        made += [File(address, Path(host_run.run_dir, name), data) for name, data in needed.items()]
    return made


def series_files(jobs: Sequence[Job], paths: Mapping[str, str], since: float = 0.0) -> list[File]:
    """List series.json of several jobs of a submit on each host (see agent/folders.py).

    Args:
        jobs: in the order of their positions there.
        paths: of series.json, by host.
        since: the time of a resume; 0 for a submit.
    """
    made = []
    for host, path in paths.items():
        on_host = [{one.address.host: one for one in job.host_runs}.get(host) for job in jobs]
        runs = [host_run.run_dir if host_run else "" for host_run in on_host]
        address = next(host_run.address for host_run in on_host if host_run)
        at_once = next(job.at_once for job, host_run in zip(jobs, on_host, strict=True) if host_run)
        data = json.dumps({"at_once": at_once, "runs": runs, "since": since}).encode()
        made.append(File(address, Path(path), data))
    return made


def _certificates(
    job: Job, config: Mapping[str, Any], duration: float | None, grace: float
) -> dict[str, dict[str, bytes]]:
    """Issue certificates, by the name of the process; none for a simulation or without security.

    They are valid as long as the job may run, or a year if it has no limit or is queued.
    """
    if not kind_of(config).needs_certificates:
        return {}
    from kuiper.identity.certificates import issue  # brings cryptography, which other verbs do without

    lifetime = YEAR if duration is None or job.position else duration + grace + timeouts.START
    return issue(job.run_id, [process["name"] for process in config["processes"]], lifetime)


def agent_orders(
    spec: Spec, job: Job, config: Mapping[str, Any], hosts: Mapping[str, PreparedHost], memory: MemoryOrder | None
) -> dict[str, Order]:
    """Return the contents of agent.json by the name of the process. Runs of 0.12.0 and before have no `memory`."""
    orders = {process.name: agent_order(spec, job, config, process, hosts[process.host]) for process in job.processes}
    if memory:
        orders = {name: {**order, "memory": memory} for name, order in orders.items()}
    is_alone = not memory or memory["sharing"] != FIXED
    for name, gpu in gpu_orders(spec, config, hosts, is_alone).items():
        orders[name]["gpu"] = gpu
    return orders


def agent_order(
    spec: Spec, job: Job, config: Mapping[str, Any], process: PlacedProcess, prepared: PreparedHost
) -> Order:
    """Return the contents of agent.json."""
    duration = spec.limits.duration
    if duration is not None and process.rank:  # it may start long before the server does
        duration += job.position * (duration + spec.limits.grace)
    kind, code = kind_of(config), str(prepared.code)
    env = kind.variables(process, code, prepared.facts.get("suitable") or sys.executable)
    on_own_machine = config["job"]["mode"] == "simulate" and process.host == LOCAL
    setup = guarded(spec.setup_commands, env) if on_own_machine and not spec.is_script else spec.setup_commands
    recovers = registry.recovers(config) or not kind.has_checkpoints  # A script begins again without a checkpoint.
    if prepared.environment:
        process = replace(process, python=f"{prepared.environment}/bin/python")
    elif process.host != LOCAL:
        process = replace(process, python=prepared.address.python)
    return {
        "run_id": job.run_id, "process": process.name,
        **turn(job, prepared, env),
        "listen": _listen(job, config, process, prepared.server_address), "server": server_endpoint(job, process),
        "argv": kind.command(process, code, job.at(process).folder.parent), "env": env, "cwd": code,
        "setup_commands": setup, "choose_python": not (spec.python_of(process.host) or prepared.environment),
        "duration": duration, "grace": spec.limits.grace, "join_timeout": config["conf"]["join_timeout"],
        "default_grace": (spec.document.data.get("limits") or {}).get("grace") is None,
        "retry": spec.on_failure["retry"] if process.rank or recovers else 0, "hang": spec.on_failure["hang"],
        "final_codes": [error.exit_code for error in FINAL],
        "secrets": spec.secrets,
        "log_bytes": 64 << 20, "log_keep": 3,
        **_recovery(spec, config),
    }  # fmt: skip


def _recovery(spec: Spec, config: Mapping[str, Any]) -> Order:
    """Return what `recover` changes in agent.json."""
    order, recover = Order(), config["job"].get("recover")
    if config["job"].get("default_checkpoints"):
        order["default_checkpoints"] = True
    if recover and recover["restarts"]:
        order["retry"], order["failures"] = recover["attempts"], {"checkpoint": 0, "blamed": []}
    if recover and spec.on_failure["hang"] is None:
        order["hang"], order["hang_factor"] = HANG_SECONDS, HANG_FACTOR
    return order


def series_path(job: Job, prepared: PreparedHost) -> str:
    """Return the path of series.json on a host, for a job of several of a submit."""
    return f"{prepared.run_dir(Path(job.first))}/series.json"


def turn(job: Job, prepared: PreparedHost, env: Mapping[str, str]) -> Order:
    """Return what agent.json says of the other jobs of a submit: when it is this one's turn, and what they share.

    Args:
        env: of the process; one with several threads cannot be forked, as their libraries begin them at import.
    """
    if not job.at_once:
        return {"series": None, "warm": None}
    warm = WARM if len(job.processes) == 1 and env.get("OMP_NUM_THREADS") == "1" else None
    return {"series": {"file": series_path(job, prepared), "position": job.position}, "warm": warm}


def _listen(job: Job, config: Mapping[str, Any], process: PlacedProcess, address: str = "") -> Listen | None:
    """Return the address at which a process listens: a server, or each peer of an algorithm without one."""
    if len(job.processes) == 1 or not kind_of(config).listens(process):
        return None
    local = all(host_run.address == Address(LOCAL) for host_run in job.host_runs)
    on_one_host = len(job.host_runs) == 1 and not job.scheduled  # it may not know its own alias
    return {
        "address": LOOPBACK if local else "",
        "host": LOOPBACK if on_one_host else address or process.host,
        "ports": config["conf"]["ports"],
    }


def server_endpoint(job: Job, process: PlacedProcess) -> str | None:
    """Return the path of the server's endpoint file on another host; None on the server's host."""
    server = job.processes[0]
    away = process.host != server.host
    return str(RunPaths(job.at(process).folder.parent).process(server.name).endpoint) if away else None
