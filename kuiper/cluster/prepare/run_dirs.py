"""Create the run directories and ledger records of new jobs."""

import secrets
import shutil
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.agent import timeouts
from kuiper.agent.protocol import MEASURED
from kuiper.agent.survey import allowed_cores
from kuiper.cluster.files import make_folder, names_locked
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.hosts.parallel import in_parallel
from kuiper.cluster.paths import RunPaths
from kuiper.cluster.prepare.compose import spec_hash
from kuiper.cluster.prepare.gpus import takes_cards
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.memory import sharing_of
from kuiper.cluster.prepare.preflight import check_ports
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.runs import ledger, studies, watch
from kuiper.cluster.runs.active import is_left_over, refuse_active
from kuiper.cluster.runs.ledger import HostRun, Job, myself
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.studies import StudyRecord
from kuiper.compat.keys import fixed_pool
from kuiper.errors import ConflictError, HostError, KuiperError
from kuiper.spec.hostnames import LOCAL
from kuiper.spec.placement import recorded

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


REMOVE = 'rm -rf -- "$1"; rmdir -- "${1%/*}" 2> /dev/null'
"""Shell command that removes a run directory, and the job's folder above it if that is then empty."""


def new_run_ids(count: int) -> list[str]:
    """Return distinct run ids, each made of the current time and a number."""
    first = secrets.randbelow(65536)
    return [f"{time.strftime('%Y%m%d-%H%M%S')}-{(first + index) % 65536:04x}" for index in range(count)]


def draft_jobs(spec: Spec, configs: Sequence[Mapping[str, Any]], hosts: Mapping[str, PreparedHost]) -> list[Job]:
    """Return the ledger records of a spec's jobs, without writing anything."""
    jobs: list[Job] = []
    first_on_hosts: dict[tuple[str, ...], str] = {}
    runs_alone = any("runs_alone" in config["job"] for config in configs)
    cores = allowed_cores()
    for position, (one, config) in enumerate(zip(spec.each(), configs, strict=True)):
        run_id = config["job"]["run_id"]
        folder = RunPaths.of(spec.log_path, one.job_name, run_id).folder
        names = tuple(dict.fromkeys(process["host"] for process in config["processes"]))
        at_once = runs_at_once(spec, config, hosts, cores) if len(configs) > 1 or spec.launcher else 0
        job = Job(
            run_dir=folder,
            job_name=one.job_name,
            run_id=run_id,
            mode=config["job"]["mode"],
            created=time.time(),
            grace=spec.limits.grace,
            processes=recorded(one, config),
            host_runs=[HostRun(hosts[name].address, hosts[name].run_dir(folder)) for name in names if name in hosts],
            series=spec.job_name if one.cell else "",
            position=position,
            first=first_on_hosts.setdefault(names, str(folder)),
            at_once=1 if runs_alone else at_once,
            submitter=myself(),
            spec_hash=spec_hash(one, config),
            smoke=spec.smoke_test,
            cell=one.cell.labels if one.cell else {},
            is_script=one.is_script,
        )
        jobs.append(job)
    return jobs


def runs_at_once(spec: Spec, config: Mapping[str, Any], hosts: Mapping[str, PreparedHost], cores: int) -> int:
    """Return how many jobs of a study may run on a host at once, or its allocations. 0 means no limit.

    The host's queue starts fewer if their memory does not fit.
    """
    if spec.launcher:
        return spec.launcher.get("slurm", {}).get("pack") or (spec.study and spec.study.parallel) or 0
    if spec.study and spec.study.on_workers:
        host = config["processes"][0]["host"]
        listed = sum(entry.processes for entry in spec.worker_ips if entry.host == host)
        if sharing_of(spec, config) == MEASURED and takes_cards(spec, config, hosts):
            return max(listed, _jobs_on(hosts[host].facts.get("cores") or 1, config))
        return (spec.study.parallel or 1) * listed
    if spec.study and spec.study.parallel:
        return spec.study.parallel
    if config["job"]["mode"] == "cluster":
        return 1
    return _jobs_on(cores, config)


def _jobs_on(cores: int, config: Mapping[str, Any]) -> int:
    """Return how many such jobs keep some cores busy."""
    threads: int = config["conf"]["threads"] * (fixed_pool(config["conf"]) or 1)
    return max(1, cores // threads)


@contextmanager
def run_directories(
    jobs: Sequence[Job],
    config: Mapping[str, Any],
    progress: Progress,
    study: StudyRecord | None = None,
    but: Collection[str] = (),
    project: Project | None = None,
) -> Iterator[None]:
    """Create and record the run directories of jobs. They are removed from all hosts if the `with` block fails.

    Args:
        config: the configuration of the first job.
        study: the new record of the study that the jobs belong to.
        but: names of the study's other jobs that may be running.
        project: of the jobs. Other projects may run jobs of the same names.

    Raises:
        ConflictError: a job of the same name is running, or the ports are taken.
        KuiperError: a directory cannot be created.
    """
    created: list[Job] = []
    folder, before = jobs[0].paths.log_path / jobs[0].lock, None
    try:
        with names_locked({job.lock for job in jobs}):
            refuse_duplicates([study.name] if study else [job.job_name for job in jobs], but, project)
            check_ports(config, len(jobs))
            ledger.register(make_folder(jobs[0].paths.log_path))
            _hide_from_git(jobs[0].paths.log_path, project.folder if project else Path.cwd())
            for job in jobs:
                _create(job)
                created.append(job)
            ledger.save(jobs)
            if study:
                if before := studies.load(folder):
                    before = replace(before, submitted=studies.submitted(folder))
                record_study(study, jobs[0].paths.log_path, progress, smoke=jobs[0].smoke)
        yield
    except BaseException:
        if before:
            with suppress(KuiperError):
                before.save(folder)
        for job in created:
            _discard(job)
        raise
    if jobs[0].scheduled:  # the new jobs replace those that a submit limit has left over
        for old in ledger.of_names((job.job_name for job in jobs), project):
            if is_left_over(old) and not old.resumes:
                _discard(old)


def _hide_from_git(log_path: Path, spec_folder: Path) -> None:
    """Make git ignore a log_path, unless it has rules of its own or holds the project."""
    if not spec_folder.resolve().is_relative_to(log_path.resolve()):
        with suppress(OSError), open(log_path / ".gitignore", "x") as file:
            file.write("*\n")


def record_study(study: StudyRecord, log_path: Path, progress: Progress = silent, smoke: bool = False) -> None:
    """Save the record of a study, and report earlier jobs that are no longer in its grid. Their runs are kept.

    A smoke test does not replace the record of a study that has results, whether its own or reused ones.
    """
    ledger.register(log_path)
    folder = make_folder(log_path / study.name)
    if smoke and (_newest_runs(folder) or ledger.reuses_results(studies.load(folder))):
        return
    left = studies.left_grid(folder, study)
    runs = {cell: run for cell, run in _newest_runs(folder).items() if cell in study.cells and cell not in study.reused}
    replace(study, runs=runs, submitted=time.time()).save(folder)
    if left:
        progress(left)


def _newest_runs(folder: Path) -> dict[str, str]:
    """Return the id of the newest run of each cell of the study in a folder, without smoke tests."""
    jobs = [job for job in ledger.of_names([folder.name]) if job.series and not job.smoke]
    here = [job for job in jobs if job.paths.log_path == folder.parent]
    project = ledger.project_of(here) if here else None
    return {job.job_name.partition("/")[2]: job.run_id for job in jobs if project and project.has(job.paths)}


def refuse_duplicates(
    names: Sequence[str], but: Collection[str] = (), project: Project | None = None, resumed: Collection[str] = ()
) -> None:
    """Raise ConflictError if a job or study of one of these names is active. Ignores run ids and names in `but`."""
    same = [job for job in ledger.of_names(names, project) if job.run_id not in but and job.job_name not in but]
    refuse_active(watch.observe_unfinished(same), names, resumed)


def _discard(job: Job) -> None:
    """Remove the run directories of a job that has never started."""
    in_parallel(_remove, (host_run for host_run in job.host_runs if host_run.address.host != LOCAL))
    shutil.rmtree(job.run_dir, ignore_errors=True)
    studies.remove_empty(job.run_dir)


def _remove(host_run: HostRun) -> None:
    with suppress(HostError):
        connect(host_run.address).run(["sh", "-c", REMOVE, "sh", host_run.run_dir], timeouts.START)


def _create(job: Job) -> None:
    """Create the run directory of a job on this machine. It must not exist yet."""
    make_folder(job.run_dir.parent)
    try:
        job.run_dir.mkdir()
    except FileExistsError:
        raise ConflictError(f"the run directory {job.run_dir} exists", "submit again") from None
    except OSError as error:
        message = f"cannot make the run directory {job.run_dir}: {error.strerror}"
        raise KuiperError(message, "choose a log_path that this user may write to") from error
