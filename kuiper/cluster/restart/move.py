"""Move runs that have ended to other hosts, where `resume` then starts them.

A moved run gets new run directories, RUN_ID+1, on all its hosts. Until job.json names them, the old ones are untouched,
so an interrupted move can be repeated. Processes that survive on a lost host keep the old directories, markers and
certificates, so they cannot disturb the new ones, even through a shared file system.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from kuiper._base.grouping import grouped
from kuiper.agent import timeouts
from kuiper.cluster.credentials import secret_values
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import try_each
from kuiper.cluster.paths import code_folder
from kuiper.cluster.prepare.attempt import attempt_files
from kuiper.cluster.prepare.code import SPEC, Lease, Snapshot
from kuiper.cluster.prepare.hosts import PreparedHost, prepare
from kuiper.cluster.prepare.run_files import agent_orders, setup_file, write_files
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.restart.adopt import adopt
from kuiper.cluster.restart.carry import TIMEOUT, Carrier
from kuiper.cluster.restart.earlier_run import REMEDY, record_of, restore_here
from kuiper.cluster.restart.stored_spec import setup_of
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import HostRun, Job, config_of
from kuiper.cluster.runs.run_state import RunState
from kuiper.cluster.runs.stop import end_old_processes
from kuiper.config.bounds.processes import default_device
from kuiper.errors import KuiperError, SpecError
from kuiper.identity.code_digest import contents_of
from kuiper.results.corrections.tensor_rule import with_used_rule
from kuiper.results.early_end import is_held
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.job import Spec, Worker
from kuiper.spec.placement import recorded
from kuiper.work.folder import WORK

Choice = Callable[[Job, Carrier], tuple[float, list[int]]]
"""Returns the step that a job continues from, and the ranks that have lost their state."""
COPY_WORK = f'test ! -d "$1/{WORK}" || {{ mkdir -p "$2" && rm -rf "$2/{WORK}" && cp -RPp "$1/{WORK}" "$2/"; }}'


@dataclass(frozen=True)
class Move:
    """The next hosts of a job.

    Attributes:
        spec: without job_conf and study. It says how to reach and prepare the hosts.
        slots: one entry for each process, by rank.
    """

    job: Job
    spec: Spec
    slots: list[Worker]


def slots_of(entries: Sequence[Worker]) -> list[Worker]:
    """Split entries of ps_ip or worker_ips into one entry per process."""
    return [replace(one, processes=1, gpus=one.gpus[at : at + 1]) for one in entries for at in range(one.processes)]


def move_to(job: Job, spec: Spec, number: int) -> Move:
    """Place a job on the hosts of a spec. Simulations take the workers' hosts in turn, by their `number`.

    Raises:
        SpecError: the spec has another number of processes than the job.
    """
    servers, workers = slots_of(spec.ps_ip), slots_of(spec.worker_ips)
    private = record_of(job).get("private", ())
    if private and job.kind.records_lookups:  # It moves without the files that it has not read.
        used = UsedCode(job.run_dir).versions()
        private = [name for name in private if name in used or f"{SPEC}/{name}" in used]
    if private and any(slot.host != LOCAL for slot in (*servers, *workers)):
        raise SpecError(
            f"the copy of the project of {job.job_name} has private files, such as {private[0]}, which stay here",
            "submit its spec with the new hosts",
        )
    if job.mode == "simulate":
        if not workers:
            raise SpecError(f"{job.job_name} is a simulation, which has no server", "name its host in worker_ips")
        return Move(job, spec, [workers[number % len(workers)]])
    count = sum(process.name.startswith("ps") for process in job.processes)
    for key, slots, had in (("ps_ip", servers, count), ("worker_ips", workers, len(job.processes) - count)):
        if len(slots) != had:
            raise SpecError(
                f"{key} has {len(slots)} processes, and {job.job_name} has {had}, each with its own checkpoints",
                f"name {had} in all; host:2 puts two on one host",
            )
    return Move(job, spec, [*servers, *workers])


def move_within(job: Job, spec: Spec, usable: list[Worker], load: Counter[str]) -> Move:
    """Place a job on usable hosts. A spare takes a dead host's processes; else the others share them."""
    if job.mode == "simulate":
        slots = Counter(slot.host for slot in slots_of(usable))
        host = min(slots, key=lambda host: load[host] / slots[host])
        own = [slot for slot in slots_of(usable) if slot.host == host]
        load[host] += 1
        return Move(job, replace(spec, worker_ips=usable), [own[load[host] % len(own)]])
    placed = slots_of([*spec.ps_ip, *spec.worker_ips])
    hosts, used = {entry.host for entry in usable}, Counter(slot.host for slot in placed)
    remote = [slot for slot in slots_of(usable) if slot.host != LOCAL] or slots_of(usable)
    spares = [host for host in dict.fromkeys(slot.host for slot in remote) if not used[host]]
    spare_of = dict(zip((host for host in used if host not in hosts), spares, strict=False))
    for rank, slot in enumerate(placed):
        if slot.host not in hosts:
            host = spare_of.get(slot.host) or min((one.host for one in remote), key=used.__getitem__)
            own = [one for one in remote if one.host == host]
            placed[rank] = own[used[host] % len(own)]
            used[host] += 1
    servers = len(slots_of(spec.ps_ip))
    return Move(job, replace(spec, ps_ip=placed[:servers], worker_ips=placed[servers:]), placed)


def silent_hosts(addresses: Collection[Address]) -> set[str]:
    """Return the names of the hosts that do not answer now."""
    answers = try_each(lambda address: connect(address).run(["true"], timeouts.ANSWER), addresses)
    return {one.host for one, answer in zip(addresses, answers, strict=True) if isinstance(answer, KuiperError)}


def without_silent_workers(spec: Spec, progress: Progress) -> Spec:
    """Return a spec without the hosts in worker_ips that do not answer, unless none answers."""
    quiet = silent_hosts({spec.address(entry.host) for entry in spec.worker_ips})
    left = [entry for entry in spec.worker_ips if entry.host not in quiet]
    if not quiet or not left:
        return spec
    progress(f"skipping {', '.join(sorted(quiet))}, which cannot be reached")
    return replace(spec, worker_ips=left)


def move(moves: Sequence[Move], choose: Choice, dead: Collection[str], progress: Progress = silent) -> None:
    """Prepare the new hosts of jobs, and put their code, files and checkpoints there. The jobs must be locked.

    Args:
        dead: hosts that do not answer. They are given up.

    Raises:
        KuiperError: a host is not usable, or state is gone. Every job is then either moved or as it was.
    """
    secret_values(moves[0].spec.secrets)
    adopt([one.job for one in moves], progress, dead)
    end_old_processes([one.job for one in moves], but=dead)
    groups = grouped(moves, lambda one: repr([one.spec, record_of(one.job).get("digest")]))
    with Lease() as lease:
        for group in groups.values():
            log_path = group[0].job.paths.log_path  # the spec's may be relative to another working directory
            spec, snapshot = replace(group[0].spec, log_path=str(log_path)), _snapshot(group[0].job)
            configs = [_placed(config_of(one.job), one) for one in group]
            if any(slot.host != LOCAL for one in group for slot in one.slots):
                snapshot = _without_private(snapshot, record_of(group[0].job).get("private", ()))
            hosts = prepare(spec, configs, snapshot, progress, lease)
            for one, config in zip(group, configs, strict=True):
                _move(one, config, hosts, choose, dead, snapshot)
                progress(f"{one.job.job_name} is now on {', '.join(dict.fromkeys(slot.host for slot in one.slots))}")


def _placed(config: dict[str, Any], move: Move) -> dict[str, Any]:
    """Return a configuration with new hosts. The first placement remains the run's identity."""
    config = with_used_rule(config, RunState(move.job.run_dir).events("start"))
    device = default_device(config["conf"])
    processes = [
        {**process, "host": slot.host, "device": f"cuda:{slot.gpus[0]}" if slot.gpus else device}
        for process, slot in zip(config["processes"], move.slots, strict=True)
    ]
    about = {"first_placement": config["processes"], **config["job"], "moves": move.job.moves + 1}
    return {**config, "job": about, "processes": processes}


def _move(
    move: Move,
    config: dict[str, Any],
    prepared: Mapping[str, PreparedHost],
    choose: Choice,
    dead: Collection[str],
    code: Snapshot,
) -> None:
    job, suffix = move.job, f"+{move.job.branch}{move.job.moves + 1}"
    spec = replace(move.spec, runs_on=move.slots[0]) if job.mode == "simulate" else move.spec
    hosts = {slot.host: prepared[slot.host] for slot in move.slots}
    suffixes = {name: "" if name == LOCAL else suffix for name in hosts}
    host_runs = [HostRun(host.address, host.run_dir(job.run_dir) + suffixes[name]) for name, host in hosts.items()]
    new = replace(job, processes=recorded(spec, config), host_runs=host_runs, moves=job.moves + 1, seen={})
    new.final = job.final if is_held((job.final or {}).get("early_end")) else None
    new.former = [*job.former, *(run for run in job.host_runs if run not in host_runs)]
    new.given_up = sorted({*job.given_up, *(one.host for one in job.processes if one.host in dead)} - hosts.keys())
    setup = setup_of(job)
    if job.at_once and job.mode == "simulate" and "runs_alone" not in config["job"]:
        new.at_once = (setup["parallel"] or 1) * sum(one.processes for one in spec.worker_ips if one.host in hosts)

    carrier = Carrier(job, new, config_of(job), dead)
    step, without = choose(job, carrier)
    carrier.carry(step, without)
    if "work" in config["job"] and config["job"]["allow"] and job.kind.has_checkpoints:
        _keep_work_folders(job, new)
    if without:
        config["job"]["lost_state"] = {"step": step, "ranks": without}
    orders = agent_orders(spec, new, config, hosts, setup.get("memory"))
    for process in new.processes:
        orders[process.name]["process"] += suffixes[process.host]
    record = dict(record_of(job))
    if code.digest != record["digest"]:
        record |= {"digest": code.digest, "files": code.record["files"], "private": []}
    files = attempt_files(new, config, orders, hosts, {}, record)
    write_files([file for file in files if file.address.host != LOCAL], silent)
    write_files([*(file for file in files if file.address.host == LOCAL), setup_file(new, spec, setup)], silent)
    ledger.update([job], **vars(new))


def _keep_work_folders(old: Job, new: Job) -> None:
    """Copy the files that a job has written to its new run directories, on the hosts that it stays on."""
    former = {run.address.host: run.run_dir for run in old.host_runs}
    for run in new.host_runs:
        if (run_dir := former.get(run.address.host, run.run_dir)) != run.run_dir:
            done = connect(run.address).run(["sh", "-c", COPY_WORK, "sh", run_dir, run.run_dir], TIMEOUT)
            done.checked(f"{run.address.host}: {run_dir}/{WORK} cannot be copied")


def _without_private(snapshot: Snapshot, private: Collection[str]) -> Snapshot:
    names = {*private, *(f"{SPEC}/{name}" for name in private)}
    return replace(snapshot, contents={name: data for name, data in snapshot.contents.items() if name not in names})


def _snapshot(job: Job) -> Snapshot:
    """Return the code of a run, which this machine keeps.

    Raises:
        SpecError: it is gone, and its originals have changed.
    """
    restore_here(job)
    kept = code_folder(job.paths.log_path) / record_of(job)["digest"]
    if (found := Snapshot(contents_of(kept), kept / SPEC)).digest != kept.name:
        raise SpecError(f"the code that {job.run_id} ran is gone from {kept}", REMEDY)
    return found
