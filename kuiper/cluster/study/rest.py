"""Start the jobs of a spec that have not succeeded yet. Interrupted runs continue from their checkpoints."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from kuiper.cluster.files import read_json, write_json
from kuiper.cluster.paths import absolute
from kuiper.cluster.prepare.code import Lease, snapshot_of
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.run_dirs import record_study
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.restart.changes import Changes
from kuiper.cluster.restart.earlier_run import code_folders, read_orders
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.study.reuse import SHOWN, Finding
from kuiper.cluster.submit import submit
from kuiper.errors import SpecError
from kuiper.spec.address import Address
from kuiper.spec.hostnames import LOCAL

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def submit_rest(
    spec: Spec, found: Sequence[Finding], reused: Mapping[str, str], progress: Progress = silent
) -> list[Job]:
    """Submit new runs, queue the interrupted ones behind them, and return both.

    Args:
        spec, reused: from `reuse.remaining`.
        found: from `reuse.search`.
    """
    lost = [(one.interrupted, ", ".join(one.obstacles[:SHOWN])) for one in found if one.interrupted and one.obstacles]
    with Lease() as lease:
        continued = _restorable(spec, [one.resumable for one in found if one.resumable], lease, progress)
        for job, changed in lost[:1]:
            more = f" and {len(lost) - 1} more jobs start" if lost[1:] else " starts"
            progress(f"note: {job.job_name}{more} from the beginning, since {changed} changed after {job.run_id}")
        if own := [one.interrupted for one in found if one.interrupted and one.may_lack_state and not one.obstacles]:
            resumes = ", ".join(f"`kuiper resume {job.run_id}`" for job in own)
            progress(
                "note: interrupted runs start from the beginning, since your code may keep state outside their "
                f"checkpoints; to continue them instead, run `kuiper stop {spec.job_name}`, {resumes}, "
                "and submit again when they have ended"
            )
        cells = {job.job_name.partition("/")[2]: job for job in continued}
        older = {one.spec.job_name for one in found if one.superseded}
        reused = {**reused, **{cell: str(job.run_dir) for cell, job in cells.items() if job.job_name in older}}
        jobs = []
        if len(continued) < len(spec.each()):
            new = spec.without([*spec.skip, *cells]) if cells else spec
            jobs = submit(new, spec.mode == "simulate", progress, reused)
        elif study := studies.of_spec(spec, reused):
            record_study(study, absolute(spec.log_path), progress, smoke=spec.smoke_test)
        if continued:
            progress(f"note: interrupted runs continue; `kuiper retry {spec.job_name}` would start from the beginning")
            for job in continued if spec.launcher else ():  # `fork` takes the scheduler's options from setup.json.
                if setup := read_json(job.paths.setup):
                    setup["spec"]["launcher"] = spec.document.data["launcher"]
                    write_json(job.paths.setup, setup)
            jobs += resume(continued, progress, Changes(launcher=spec.launcher))
    return jobs


def _restorable(spec: Spec, jobs: Sequence[Job], lease: Lease, progress: Progress) -> list[Job]:
    """Return the runs whose hosts still have all that a resume needs. Purged code is sent again if it is unchanged."""
    if not jobs:
        return []
    snapshot, whole = snapshot_of(spec), []
    PreparedHost.at(Address(LOCAL), snapshot.digest, spec.log_path).install(snapshot, lease)
    for job in jobs:
        try:
            code_folders(job, read_orders(job), lease)
            whole.append(job)
        except SpecError as error:
            progress(f"note: {job.job_name} starts from the beginning: {error.message}")
    return whole
