"""Retry a job: a new run from the beginning, with the configuration and code of an earlier run."""

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from kuiper.agent.protocol import Order
from kuiper.cluster.credentials import secret_values
from kuiper.cluster.paths import is_submit_folder
from kuiper.cluster.prepare.attempt import attempt_files
from kuiper.cluster.prepare.code import Lease
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.run_dirs import new_run_ids, run_directories
from kuiper.cluster.prepare.run_files import queue_files, turn, write_files
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.restart.earlier_run import EarlierRun, follow_project, prepare_again, read_orders, report_changes
from kuiper.cluster.restart.stored_spec import setup_of
from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import HostRun, Job, config_of, myself, read_kept
from kuiper.cluster.runs.start import end_defunct, rollback_on_failure, start_all
from kuiper.compat import formats
from kuiper.errors import UsageError
from kuiper.results.conditions import SPLIT_FILE
from kuiper.results.early_end import is_held

HOST_FILES = "servers", "workers"


def retry(jobs: Sequence[Job], key: str, progress: Progress = silent) -> list[Job]:
    """Run the jobs of one submit again from the beginning; their earlier runs are kept.

    Configuration, commands, hosts and code are those of the earlier run.

    Args:
        key: with which `ledger.find` has selected the jobs. If it names a study, all new runs belong to that study.

    Raises:
        UsageError: the study has reused a run from another log_path.
        SpecError: files or code of the earlier run are missing, or a secret is not in the environment.
        ConflictError: the job is running, or the ports are taken.
        HostError, JobFailed: a process did not start; those that had started are stopped.
    """
    jobs[0].require_own()
    jobs = [job for job in jobs if not is_held((job.final or {}).get("early_end"))] or jobs
    named = list(_as_named(jobs, key))
    end_defunct(jobs, progress)
    configs = [config_of(job) for job in jobs]
    orders = [read_orders(job) for job in jobs]
    secrets = secret_values(orders[0][jobs[0].processes[0].name]["secrets"])
    with Lease() as lease:
        earlier = [prepare_again(*each, lease, progress) for each in zip(jobs, configs, orders, strict=True)]
        configs = [run.config for run in earlier]
        prepared_hosts = {name: host for run in earlier for name, host in run.hosts.items()}
        if not earlier[0].restaged:
            report_changes(jobs[0], configs[0]["job"]["allow"], progress)
        follow_project(jobs, progress)
        new: list[Job] = []
        for job, config, run_id in zip(named, configs, new_run_ids(len(jobs)), strict=True):
            config["job"] |= {"job_name": job.job_name, "series": job.series, "cell": job.cell, "run_id": run_id}
            config["job"].pop("lost_state", None)
            new.append(_new_run(job, run_id, prepared_hosts, new, several=len(jobs) > 1))
        with run_directories(new, configs[0], progress, project=jobs[0].project):
            files = queue_files(new, prepared_hosts)
            for job, again, run in zip(jobs, new, earlier, strict=True):
                written = _written(job, again)
                files += attempt_files(again, run.config, _orders(again, run), run.hosts, secrets, run.record, written)
            write_files(files, progress)
    with rollback_on_failure(new, progress):
        start_all(new, configs, progress)
    return new


def _as_named(jobs: Sequence[Job], key: str) -> Iterator[Job]:
    """Yield each job with the name of its cell in the study of a key, which may have reused it from another name."""
    name, _, only = key.partition("/")
    taken: set[str] = set()  # Two cells may have reused the same run.
    for job in jobs:
        study = studies.load(Path(key) if is_submit_folder(key) else job.paths.log_path / name)
        reused = study.reused.items() if study else ()
        cells = [cell for cell, run in reused if Path(run) == job.run_dir and cell not in taken]
        cell = only if only in cells else next(iter(cells), None)
        if study and cell:
            taken.add(cell)
            yield replace(job, job_name=f"{study.name}/{cell}", series=study.name, cell=study.cells[cell] or job.cell)
        elif key in (job.job_name, job.series, job.run_id) or Path(key).exists():
            yield job
        else:
            raise UsageError(f"{key} reuses {job.run_id} from another log_path", "retry its jobs by their run ids")


def _written(job: Job, again: Job) -> dict[Path, bytes]:
    """Read the files that the user wrote, by their paths in the new run."""
    kept = [job.paths.setup, job.run_dir / SPLIT_FILE, *map(job.paths.host_file, HOST_FILES)]
    names = [job.paths.spec, *filter(Path.exists, kept)]
    written = {again.run_dir / path.name: read_kept(path) for path in names}
    if job.paths.setup in names and (job.origin or job.cell != again.cell):
        setup = {"cell": job.cell} | setup_of(job)  # Its `experiment` is of the study that first submitted the run.
        written[again.paths.setup] = json.dumps(formats.stamped(again.paths.setup, setup)).encode()
    return written


def _new_run(
    job: Job, run_id: str, prepared_hosts: Mapping[str, PreparedHost], before: Sequence[Job], several: bool
) -> Job:
    """Return the ledger record of a job's new run. `before` holds the new runs that start before it."""
    folder = job.paths.log_path / job.job_name / run_id
    hosts = dict.fromkeys(process.host for process in job.processes)
    host_runs = [HostRun(prepared_hosts[host].address, prepared_hosts[host].run_dir(folder)) for host in hosts]
    return replace(
        job,
        run_dir=folder,
        run_id=run_id,
        created=time.time(),
        host_runs=host_runs,
        position=len(before),
        first=str(before[0].run_dir if before else folder),
        at_once=(job.at_once if job.scheduled else max(1, job.at_once)) if several else 0,
        submitter=myself(),
        retry_of=job.run_id,
        failure=None,
        seen={},
        final=None,
        resumes=0,
        recoveries=0,
        moves=0,
        former=[],
        given_up=[],
        origin=None,
        branch="",
    )


def _orders(again: Job, run: EarlierRun) -> dict[str, Order]:
    """Return agent.json of each process, with the new run's place in the queue."""
    orders: dict[str, Order] = {}
    for process in again.processes:
        order = run.orders[process.name]
        queued = turn(again, run.hosts[process.host], order["env"])
        orders[process.name] = {**order, **queued, "process": process.name, **run.overrides(process.name)}
        if "failures" in order:
            orders[process.name]["failures"] = {"checkpoint": 0, "blamed": []}
    return orders
