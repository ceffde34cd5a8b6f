"""Start the jobs of a spec that have not succeeded yet. Interrupted runs continue from their checkpoints."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from kuiper.agent import inputs
from kuiper.cluster.files import names_locked, read_json, write_json
from kuiper.cluster.paths import absolute
from kuiper.cluster.prepare.code import Lease, snapshot_of
from kuiper.cluster.prepare.hosts import PreparedHost
from kuiper.cluster.prepare.run_dirs import record_study
from kuiper.cluster.prepare.used_code import UsedCode
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.restart.changes import Changes
from kuiper.cluster.restart.earlier_run import code_folders, read_orders
from kuiper.cluster.restart.resume import resume
from kuiper.cluster.runs import ledger, studies
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.study.finding import SHOWN, Finding
from kuiper.cluster.submit import submit
from kuiper.errors import SpecError
from kuiper.kinds.script.flags import resume_words
from kuiper.results.notes import first_few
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
        if own := {one.interrupted.run_id: one.doubt for one in found if one.interrupted and one.doubt and spec.study}:
            resumes = ", ".join(f"`kuiper resume {run_id}`" for run_id in own)
            names = first_few([one.spec.job_name for one in found if one.doubt])
            progress(
                f"note: interrupted runs of {names} start from the beginning, since your code may keep state outside "
                f"their checkpoints: {next(iter(own.values()))}; to continue them instead, run "
                f"`kuiper stop {spec.job_name}`, {resumes}, and submit again when they have ended"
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
            names, retry = first_few([job.job_name for job in continued]), f"`kuiper retry {spec.job_name}`"
            progress(f"note: interrupted runs of {names} continue; {retry} would start from the beginning")
            for job in continued if spec.launcher else ():  # `fork` takes the scheduler's options from setup.json.
                if setup := read_json(job.paths.setup):
                    setup["spec"]["launcher"] = spec.document.data["launcher"]
                    write_json(job.paths.setup, setup)
            jobs += resume(continued, progress, Changes(launcher=spec.launcher, resume_words=resume_words(spec)))
    return jobs


def return_to_study(job: Job, progress: Progress) -> None:
    """Let a run that was resumed by its id stand for its cell again, in place of an unfinished repetition of it."""
    folder, cell = job.paths.log_path / job.series, job.job_name.partition("/")[2]
    with names_locked({job.lock}):
        if not (study := studies.load(folder)) or study.search or job.smoke:
            return
        own = [one for one in ledger.of_names([job.series], job.project) if not one.smoke]
        current = ledger.runs_by_cell(study, folder, own)
        if (other := current.get(cell)) is None or other.run_id == job.run_id:
            return
        is_same = other.spec_hash == job.spec_hash and _code_and_inputs_agree(job, other)
        if not is_same or observe([other])[0].state is State.SUCCEEDED:
            why = "has succeeded" if is_same else "has other settings, code or data"
            progress(f"note: {job.series} keeps showing {other.run_id} for {cell}, which {why}")
            return
        # The time of the record changes, so it must name the runs that `retry` has started since the submit.
        retried = {name: run.run_id for name, run in current.items() if run and run.created > studies.submitted(folder)}
        reused = {name: path for name, path in study.reused.items() if name not in retried} | {cell: str(job.run_dir)}
        runs = {name: run_id for name, run_id in (study.runs | retried).items() if name != cell}
        replace(study, reused=reused, runs=runs, submitted=time.time()).save(folder)


def _code_and_inputs_agree(*jobs: Job) -> bool:
    """Compare the code of two runs, and the input files that both have recorded."""
    code = [UsedCode(job.run_dir).versions() for job in jobs]
    records = [read_json(job.paths.process(job.processes[0].name).folder / inputs.RECORD) or {} for job in jobs]
    data = [{key: found["digest"] for key, found in record.items()} for record in records]
    return all(first[name] == second[name] for first, second in (code, data) for name in first.keys() & second.keys())


def _restorable(spec: Spec, jobs: Sequence[Job], lease: Lease, progress: Progress) -> list[Job]:
    """Return the runs whose hosts still have all that a resume needs. Purged code is sent again if it is unchanged."""
    if not jobs:
        return []
    whole = []
    for snapshot in map(snapshot_of, spec.by_kind()):
        PreparedHost.at(Address(LOCAL), snapshot.digest, spec.log_path).install(snapshot, lease)
    for job in jobs:
        try:
            code_folders(job, read_orders(job), lease)
            whole.append(job)
        except SpecError as error:
            progress(f"note: {job.job_name} starts from the beginning: {error.message}")
    return whole
