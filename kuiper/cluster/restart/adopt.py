"""Prepare a run of a moved or copied project for `resume`.

A copy cannot be told from a move, so the original may still need the run's folders on other hosts. The run continues in
copies of them, and its processes get markers of their own.
"""

import json
import secrets
from collections.abc import Collection, Sequence
from dataclasses import replace

from kuiper.cluster.files import write_bytes, write_json
from kuiper.cluster.hosts.connect import connect
from kuiper.cluster.progress import Progress
from kuiper.cluster.restart.carry import TIMEOUT
from kuiper.cluster.restart.earlier_run import read_orders, record_of
from kuiper.cluster.restart.stored_spec import setup_of
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import HostRun, Job
from kuiper.compat import formats
from kuiper.errors import ConflictError
from kuiper.spec.hostnames import LOCAL

COPY = 'test -e "$2" || test ! -e "$1" || { cp -Rp -- "$1" "$2.part" && mv -- "$2.part" "$2"; }'
"""Copies a run directory, unless a host that shares the file system has done so."""


def adopt(jobs: Sequence[Job], progress: Progress, dead: Collection[str] = ()) -> None:
    """Rewrite the records of relocated jobs for their new place. They must have ended, and their names be locked.

    Args:
        dead: hosts that do not answer, and that the jobs are about to leave.

    Raises:
        ConflictError: a scheduler on another machine ran a job.
        HostError: a folder cannot be copied.
    """
    ledger.follow_moves([job for job in jobs if job.origin])  # Another command may have been faster.
    relocated = [job for job in jobs if job.origin or not all(map(job.owns, job.host_runs))]
    for job in relocated:
        if job.scheduled and job.host_runs[0].address.host != LOCAL:
            raise ConflictError(
                f"{job.job_name} was submitted from {job.origin}, and its folder on the cluster belongs to that copy",
                "resume it from there" + f", or continue it with `kuiper fork {job.run_id}`" * job.kind.has_checkpoints,
            )
    if relocated and relocated[0].origin:
        progress(f"{relocated[0].job_name} was submitted from {relocated[0].origin}: it continues here")
    for job in relocated:
        _adopt(job, dead)


def _adopt(job: Job, dead: Collection[str]) -> None:
    from kuiper.config.compose import dump  # imports Hydra

    branch = str(10**7 + secrets.randbelow(9 * 10**7))
    reachable = replace(job, processes=[process for process in job.processes if process.host not in dead])
    orders = read_orders(reachable)
    host_runs = [run if run.address.host in (LOCAL, *dead) else _copied(run, job, branch) for run in job.host_runs]
    new = replace(job, host_runs=host_runs)
    for process in reachable.processes:
        path, order = new.at(process).agent, orders[process.name] | {"process": f"{process.name}+{branch}"}
        new.host(process).put(json.dumps(formats.stamped(path, order), indent=2).encode(), path)

    # All records are read before any is written, because the translation depends on them.
    config, code, setup = ledger.config_of(job), record_of(job), setup_of(job) if job.paths.setup.exists() else None
    write_bytes(job.paths.config, dump(config).encode())
    for path, record in ((job.paths.code, code), (job.paths.setup, setup)):
        if record:
            write_json(path, record)
    ledger.register(job.paths.log_path)
    ledger.update([job], origin=None, branch=branch, host_runs=host_runs, former=[])


def _copied(run: HostRun, job: Job, branch: str) -> HostRun:
    folder = f"{run.run_dir.rpartition('/')[0]}/{job.run_id}+{branch}"
    done = connect(run.address).run(["sh", "-c", COPY, "sh", run.run_dir, folder], TIMEOUT)
    done.checked(f"{run.address.host}: cannot copy {run.run_dir}", "check the space and the permissions there")
    return HostRun(run.address, folder)
