"""Launch the jobs of a spec: make run directories, write the files of their processes, start them."""

from __future__ import annotations

import os
import secrets
import shutil
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from kuiper.cluster.files import make_folder, names_locked
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.launchers.choice import remember
from kuiper.cluster.paths import RunPaths
from kuiper.cluster.prepare.code import Lease, Snapshot
from kuiper.cluster.prepare.compose import composed, spec_hash
from kuiper.cluster.prepare.hosts import PreparedHost, prepare, snapshot_of
from kuiper.cluster.prepare.memory import Capacity, check_memory, known_capacities
from kuiper.cluster.prepare.preflight import check_ports, oversubscription
from kuiper.cluster.prepare.run_files import (
    File,
    agent_order,
    process_files,
    run_files,
    series_files,
    series_path,
    write_files,
)
from kuiper.cluster.prepare.secrets import KEY, login_secrets
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.remote.processes import alive
from kuiper.cluster.remote.system import usable_cores
from kuiper.cluster.runs import ledger, studies, watch
from kuiper.cluster.runs.ledger import HostRun, Job, myself
from kuiper.cluster.runs.start import START_TIMEOUT, rollback_on_failure, start_all
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.studies import StudyRecord, of_spec, remove_empty
from kuiper.errors import ConflictError, HostError, KuiperError, SpecError
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import PlacedProcess, recorded

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

REMOVE = 'rm -rf -- "$1"; rmdir -- "${1%/*}" 2> /dev/null'
"""Removes a run directory, and the job's folder above it if that is then empty."""

Argv = Callable[[PlacedProcess, Path], list[str]]
"""(process, run directory) -> the command that its agent starts."""
Start = Callable[[Sequence[Job], Mapping[str, Mapping[str, Any]], Progress], None]
"""Starts staged jobs; see `start_all`."""


def process_argv(process: PlacedProcess, run_dir: Path) -> list[str]:
    """Return the command of the data plane: python -m kuiper.run <run_dir> <rank>."""
    return [process.python, "-m", "kuiper.run", str(run_dir), str(process.rank)]


def submit(
    spec: Spec,
    simulate: bool = False,
    progress: Progress = silent,
    reused: Mapping[str, str] = MappingProxyType({}),
    start: Start = start_all,
) -> list[Job]:
    """Compose the spec's configuration and launch its jobs; returns when every process runs or is queued.

    Args:
        reused: cell of its study -> directory of an equal run of another name, which stands for it.

    Raises:
        SpecError: the spec is wrong, or a secret is not in the environment; nothing was written.
        ConflictError: a job of that name is running, or the ports are taken.
        HostError, JobFailed: a process did not start; those that had started are stopped.
    """
    configs = {one.job_name: config for one, config in composed(spec, simulate, progress)}

    def configure(one: Spec, run_id: str) -> dict[str, Any]:
        config = configs[one.job_name]
        return {**config, "job": {**config["job"], "run_id": run_id}}

    def check(capacities: Mapping[str, Capacity]) -> None:
        for line in check_memory(spec, list(configs.values()), capacities):
            progress(line)

    def check_surveyed(hosts: Mapping[str, PreparedHost]) -> None:
        check({name: Capacity.of(spec, each.address, each.facts) for name, each in hosts.items() if name not in known})

    check(known := known_capacities(spec, list(configs.values())))
    return launch(spec, configure, progress, reused=reused, check=check_surveyed, start=start)


def launch(
    spec: Spec,
    configure: Callable[[Spec, str], Mapping[str, Any]],
    progress: Progress = silent,
    argv: Argv = process_argv,
    reused: Mapping[str, str] = MappingProxyType({}),
    check: Callable[[Mapping[str, PreparedHost]], None] = lambda hosts: None,
    start: Start = start_all,
) -> list[Job]:
    """Launch the jobs of a spec with a given configuration and command.

    Args:
        configure: (spec of one job, run id) -> its configuration.
        argv: the command of each process.
        reused: as `submit` takes it.
        check: may refuse the jobs once their hosts are known, before a run directory is made.

    Raises:
        As `submit`.
    """
    remember(spec)
    specs = spec.each()
    values = secret_values(spec.secrets)
    configs = [configure(one, run_id) for one, run_id in zip(specs, new_run_ids(len(specs)), strict=True)]
    for line in oversubscription(configs[0]):
        progress(f"note: {line}")
    refuse_duplicates([spec.job_name])  # before any host is contacted; again below, under a lock
    check_ports(configs[0], len(configs))
    hosts = [process["host"] for config in configs for process in config["processes"]]
    snapshot = snapshot_of(spec)
    with Lease() as lease:
        prepared_hosts = prepare(spec, hosts, configs[0], snapshot, progress, lease, configs[1:])
        jobs = draft_jobs(spec, configs, prepared_hosts)
        check(prepared_hosts)

        def files() -> list[File]:
            each = zip(specs, configs, jobs, strict=True)
            own = [file for one in each for file in staged_files(*one, prepared_hosts, snapshot, values, argv)]
            return [*own, *order_files(jobs, prepared_hosts)]

        start_jobs(jobs, configs, files, progress, of_spec(spec, reused), start)
    return jobs


def start_jobs(
    jobs: Sequence[Job],
    configs: Sequence[Mapping[str, Any]],
    files: Callable[[], list[File]],
    progress: Progress,
    study: StudyRecord | None = None,
    start: Start = start_all,
) -> None:
    """Make the run directories of jobs, write their files and start them; leaves nothing if that fails.

    Args:
        files: called once the run directories exist.
        study: that they are the cells of, with a record that is new.

    Raises:
        As `submit`.
    """
    with _staged_or_removed() as made:
        with names_locked({job.lock for job in jobs}):
            refuse_duplicates([study.name] if study else [job.job_name for job in jobs])
            check_ports(configs[0], len(configs))
            log_path = jobs[0].paths.log_path
            make_folder(log_path)
            ledger.register(log_path)
            for job in jobs:
                _create(job)
                made.append(job)
            ledger.save(jobs)
            if study:
                record_study(study, log_path, progress)
        write_files(files(), progress)
    with rollback_on_failure(list(jobs), progress):
        start(jobs, {job.run_id: config for config, job in zip(configs, jobs, strict=True)}, progress)


def record_study(study: StudyRecord, log_path: Path, progress: Progress = silent) -> None:
    """Write down what a study compares now; its earlier jobs that are not among that are kept, and told."""
    ledger.register(log_path)
    folder = make_folder(log_path / study.name)
    left = studies.left_grid(folder, study)
    study.save(folder)
    if left:
        progress(left)


def draft_jobs(
    spec: Spec, configs: Sequence[Mapping[str, Any]], prepared_hosts: Mapping[str, PreparedHost]
) -> list[Job]:
    """Describe the jobs of a spec; writes nothing."""
    jobs: list[Job] = []
    firsts: dict[tuple[str, ...], str] = {}
    for position, (one, config) in enumerate(zip(spec.each(), configs, strict=True)):
        run_id = config["job"]["run_id"]
        folder = RunPaths.of(spec.log_path, one.job_name, run_id).folder
        hosts = tuple(dict.fromkeys(process["host"] for process in config["processes"]))
        jobs.append(Job(
            folder, one.job_name, run_id, config["job"]["mode"], time.time(), spec.limits.grace,
            recorded(one, config),
            [HostRun(each.address, each.run_dir(folder)) for host in hosts if (each := prepared_hosts.get(host))],
            spec.job_name if one.cell else "",
            position, firsts.setdefault(hosts, str(folder)),
            runs_at_once(spec, config) if len(configs) > 1 else 0,
            submitter=myself(), spec_hash=spec_hash(one, config),
            smoke=spec.smoke_test, cell=one.cell.labels if one.cell else {},
        ))  # fmt: skip
    return jobs


def runs_at_once(spec: Spec, config: Mapping[str, Any]) -> int:
    """Return how many jobs of a study run at a time on a host: `parallel`, else as many simulations as fit, or one."""
    if spec.launcher:  # it has a queue of its own
        return spec.study.parallel or 0 if spec.study else 0
    if spec.study and spec.study.on_workers:
        host = config["processes"][0]["host"]
        return (spec.study.parallel or 1) * sum(entry.processes for entry in spec.worker_ips if entry.host == host)
    if spec.study and spec.study.parallel:
        return spec.study.parallel
    conf = config["conf"]
    threads = conf["threads"] * (conf["pool"] or 1)
    return max(1, len(usable_cores()) // threads) if len(config["processes"]) == 1 else 1


def staged_files(
    spec: Spec,
    config: Mapping[str, Any],
    job: Job,
    prepared_hosts: Mapping[str, PreparedHost],
    snapshot: Snapshot,
    values: Mapping[str, str],
    argv: Argv = process_argv,
) -> list[File]:
    """List every file that a job needs at its start, on every host.

    Args:
        spec: of this job, with one seed.
        values: of the spec's secrets.
    """
    orders = {}
    for process in job.processes:
        if environment := prepared_hosts[process.host].environment:
            process = replace(process, python=f"{environment}/bin/python")
        elif process.host != LOCAL:
            process = replace(process, python=prepared_hosts[process.host].address.python)
        words = argv(process, job.at(process).folder.parent)
        orders[process.name] = agent_order(spec, job, config, process, prepared_hosts[process.host], words)
    written = {job.paths.spec: spec.document.with_options().encode()}
    written |= {job.paths.host_file(name): content for name, content in spec.host_files.items()}
    return [
        *run_files(job, written, config, snapshot.record, prepared_hosts),
        *process_files(job, config, orders, values),
    ]


def order_files(jobs: Sequence[Job], prepared_hosts: Mapping[str, PreparedHost]) -> list[File]:
    """List the files that say in which order several jobs of a submit run; none for a single job."""
    if not jobs[0].at_once:
        return []
    first = {host_run.address.host: job for job in reversed(jobs) for host_run in job.host_runs}
    return series_files(jobs, {host: series_path(job, prepared_hosts[host]) for host, job in first.items()})


def new_run_ids(count: int) -> list[str]:
    """Return run ids made of the time and distinct numbers."""
    first = secrets.randbelow(65536)
    return [f"{time.strftime('%Y%m%d-%H%M%S')}-{(first + index) % 65536:04x}" for index in range(count)]


def secret_values(names: Sequence[str]) -> dict[str, str]:
    """Read secrets from the environment, and wandb's key also from its login.

    Raises:
        SpecError: one is missing.
    """
    values = {**login_secrets(names), **{name: os.environ[name] for name in names if name in os.environ}}
    missing = [name for name in names if name not in values]
    if missing:
        message = f"secrets: {', '.join(missing)} not in the environment"
        raise SpecError(message, f"export {missing[0]}=... first" + ", or run `wandb login`" * (missing[0] == KEY))
    return values


def refuse_duplicates(names: Sequence[str], but: Collection[str] = ()) -> None:
    """Raise ConflictError while a job or series of one of these names is running, but for some run ids."""
    same = [job for job in ledger.of_names(names) if job.final is None and job.run_id not in but]
    for job, status in zip(same, watch.observe(same), strict=True):
        # until a resume has submitted its job, a scheduler tells of the one before
        state = State.STARTING if status.over and job.failure is None and alive(job.submitter) else status.state
        if status.alive or not state.final:
            name = next(name for name in names if name in (job.job_name, job.series))
            raise ConflictError(
                f"job {job.job_name!r} is {state} as {job.run_id} in {job.run_dir}",
                f"wait for it, stop it with `kuiper stop {job.run_id if job.smoke else name}`, "
                "or give this job another job_name",
            )


@contextmanager
def _staged_or_removed() -> Iterator[list[Job]]:
    """Remove the run directories of the jobs in the yielded list if the block fails."""
    made: list[Job] = []
    try:
        yield made
    except BaseException:
        for job in made:
            in_parallel(_remove, (host_run for host_run in job.host_runs if host_run.address.host != LOCAL))
            shutil.rmtree(job.run_dir, ignore_errors=True)
            remove_empty(job.run_dir)
        raise


def _remove(host_run: HostRun) -> None:
    with suppress(HostError):
        connect(host_run.address).run(["sh", "-c", REMOVE, "sh", host_run.run_dir], START_TIMEOUT)


def _create(job: Job) -> None:
    """Make the run directory of a job.

    Raises:
        ConflictError: the directory exists.
        KuiperError: it cannot be made.
    """
    make_folder(job.run_dir.parent)
    try:
        job.run_dir.mkdir()
    except FileExistsError:
        raise ConflictError(f"the run directory {job.run_dir} exists", "submit again") from None
    except OSError as error:
        message = f"cannot make the run directory {job.run_dir}: {error.strerror}"
        raise KuiperError(message, "choose a log_path that this user may write to") from error
