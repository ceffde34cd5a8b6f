"""Submit a study with a search, or continue it after an interruption."""

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from kuiper.cluster.paths import absolute
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.prepare.run_dirs import record_study
from kuiper.cluster.progress import Progress, silent
from kuiper.cluster.runs import ledger, studies, watch
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.project import Project
from kuiper.cluster.study import reuse
from kuiper.cluster.study.finding import Finding, Need
from kuiper.cluster.study.search.drive import advance, release
from kuiper.cluster.study.search.state import SearchState
from kuiper.cluster.submit import submit

if TYPE_CHECKING:
    from kuiper.spec.job import Spec


def submit_search(spec: Spec, progress: Progress = silent, accept_code: bool = False) -> list[Job]:
    """Start a run for each cell that has no usable one, and return the jobs of all cells.

    With `race` or `tune_on`, new runs are held until they are needed.
    """
    assert spec.study and spec.study.search
    search, simulate = spec.study.search, spec.mode == "simulate"
    found = reuse.search(composed(spec, simulate), accept_code, partial=True)
    reuse.apply_new_scores(found)
    changed = sorted({name for one in found for name in (*one.files, *one.inputs)})
    if outdated := [one for one in found if (one.files or one.inputs) and _has_trained(one)]:
        name, count = min([*outdated[0].files, *outdated[0].inputs]), len(outdated)
        progress(f"warning: {name} has changed, so {count} earlier run{'s are' if count > 1 else ' is'} not reused")
    own = [one for one in found if one.job and one.job.job_name == one.spec.job_name]
    kept = [one for one in found if one.need in (Need.DONE, Need.PAUSED)]
    kept += [one for one in own if one.need is Need.RUNNING and not changed]
    record = studies.of_spec(spec, reuse.remaining(spec, found)[1])
    assert record
    record = replace(
        record, continued={one.job.run_id: one.job.resumes for one in kept if one.job and one.need is Need.PAUSED}
    )
    if reused := sum(map(_has_trained, kept)):
        progress(f"note: {reused} run{'s are' if reused > 1 else ' is'} reused")
    hold = search.race or bool(search.tune_on)
    if len(kept) < len(found):
        left = spec.without([one.spec.cell.name for one in kept if one.spec.cell])
        submit(left, simulate, progress, record=record, hold=hold)
    else:
        record_study(record, absolute(spec.log_path), progress)
    project = Project.of_spec(spec)
    release(spec.job_name, project)
    if hold or len(kept) == len(found):
        advance(spec.job_name, project=project)
    return ledger.find(spec.job_name, project)


def needed_runs(spec: Spec, found: Sequence[Finding]) -> list[tuple[Finding, float]]:
    """Pair each finding with 1 if the search may need its run, and else 0. A held run that it needs counts as new."""
    record = studies.of_spec(spec, reuse.remaining(spec, found)[1])
    assert record
    usable = [one.job for one in found if one.job and one.need in (Need.DONE, Need.PAUSED)]
    needed = SearchState(record, usable, watch.observe(usable)).needed()
    pairs = []
    for cell, one in zip(record.cells, found, strict=True):
        is_new = cell in needed and one.need is Need.PAUSED and not _has_trained(one)
        pairs.append((replace(one, need=Need.NEW) if is_new else one, float(cell in needed)))
    return pairs


def _has_trained(found: Finding) -> bool:
    """Return False for a run that a race has held and never needed, or that has ended before its first score."""
    final = found.job.final if found.job else {}
    return final is None or bool(final.get("evaluation"))
