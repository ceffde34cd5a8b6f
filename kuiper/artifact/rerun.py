"""`retry` and `resume` for the runs of an artifact. They have no hosts and no copy of kuiper, and never change."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from kuiper.artifact.records import some
from kuiper.cluster.progress import Progress
from kuiper.cluster.restart.fork import fork
from kuiper.cluster.restart.stored_spec import as_it_ran, setup_of
from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import Job, config_of
from kuiper.cluster.study.search.submit import submit_search
from kuiper.cluster.submit import submit
from kuiper.compat.changed_defaults import has_old_defaults
from kuiper.config.artifact_manifest import SCRIPT, require_consent
from kuiper.config.load import load
from kuiper.errors import ConflictError
from kuiper.results.corrections.rules import rules_of
from kuiper.results.corrections.work_rule import ignores_operations
from kuiper.spec.job import Spec


def retry(jobs: Sequence[Job], allow: Sequence[str], progress: Progress) -> list[Job]:
    """Simulate the jobs again from the artifact's spec."""
    if config_of(jobs[0])["job"].get("parent"):
        remedy = f"repeat it with `kuiper run {jobs[0].job_name} --from-step 0`"
        raise ConflictError(f"{jobs[0].job_name} is a fork, which the spec of its artifact does not describe", remedy)
    progress("the runs are from an artifact, so its spec is simulated with the installed kuiper")
    paths = dict.fromkeys(setup_of(job)["path"] for job in jobs)
    sweep = setup_of(jobs[0]).get("sweep", [])
    specs = [load(path, simulate=True, arguments=sweep, multirun=bool(sweep), allow=allow) for path in paths]
    return [job for spec in specs for job in _submitted(as_they_ran(spec, jobs), jobs, progress)]


def as_they_ran(spec: Spec, jobs: Sequence[Job]) -> Spec:
    """Give the jobs of a spec the defaults and the spellings that their runs had."""
    configs = [*filter(has_old_defaults, (config_of(job) for job in jobs if job.kind.has_settings))]
    if not configs:
        return spec
    counts = not any(map(ignores_operations, configs))
    spec = replace(spec, is_of_stored_run=True, rules=min(map(rules_of, configs)), counts_operations=counts)
    if not spec.study:
        spec = replace(spec, stored_confs={"": configs[0]["conf"]})
        return replace(spec, job_conf=as_it_ran(spec, configs[0]))
    record = studies.load(jobs[0].paths.log_path / spec.job_name)
    reused = {Path(run).name: cell for cell, run in (record.reused if record else {}).items()}
    by_cell = {reused.get(each["job"]["run_id"], each["job"]["job_name"].partition("/")[2]): each for each in configs}
    spec = replace(spec, stored_confs={name: config["conf"] for name, config in by_cell.items()})
    cells = {one.cell.name: one for one in spec.each() if one.cell and one.cell.name in by_cell}
    return replace(spec, stored_job_confs={name: as_it_ran(one, by_cell[name]) for name, one in cells.items()})


def _submitted(spec: Spec, jobs: Sequence[Job], progress: Progress) -> list[Job]:
    cells = spec.study.cells if spec.study and len(jobs) == 1 and spec.study.cells[1:] else ()
    if others := {cell.name for cell in cells if some(cell.labels, jobs[0].cell) != some(jobs[0].cell, cell.labels)}:
        record = studies.load(jobs[0].paths.log_path / spec.job_name)
        reused = {cell: run for cell, run in (record.reused if record else {}).items() if cell in others}
        return submit(spec.without(others), True, progress, reused)
    return submit_search(spec, progress) if spec.study and spec.study.search else submit(spec, True, progress)


def resume(jobs: Sequence[Job], overrides: Sequence[str], allow: Sequence[str], progress: Progress) -> list[Job]:
    """Continue one run as a simulated fork."""
    job = jobs[0]
    needed = config_of(job)["job"]["allow"] if job.kind.has_checkpoints else [SCRIPT]
    require_consent(job.project.folder, needed, allow)
    if not job.kind.has_checkpoints:
        raise ConflictError(f"{job.job_name} runs a script, which has no checkpoints", "`retry` runs it again")
    if not any(job.run_dir.glob("ps/checkpoint/*")):
        remedy = "`retry` starts from the beginning; the author can add them with `collect --checkpoints`"
        raise ConflictError(f"the artifact has no checkpoints of {job.job_name}", remedy)
    progress("the run is from an artifact, so it continues as a simulated fork")
    return fork(jobs, overrides, None, True, progress, allow)
