"""The ways in which the latest submit of a job or study differs from its spec file."""

from __future__ import annotations

from collections.abc import Sequence

from kuiper.cluster.restart.stored_spec import edited_files
from kuiper.cluster.runs import ledger, studies
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import State
from kuiper.results import display_names
from kuiper.results.notes import Note


def unsubmitted_files(name: str, newest: Job, with_labels: bool = True) -> list[str]:
    """Return the spec files that were edited after the last submit of a name, which may have reused all runs."""
    folder = newest.paths.log_path / name
    times = [path.stat().st_mtime for path in folder.glob(display_names.FILE)]
    times += [newest.paths.config.stat().st_mtime] * newest.kind.prints_scores  # An edit of `scores` rewrites it.
    submitted = max(newest.created, studies.submitted(folder), *times)
    edited = edited_files(newest, with_labels)
    return [file for file in edited if (newest.project.folder / file).stat().st_mtime > submitted]


def omitted_notes(name: str, jobs: Sequence[Job]) -> list[Note]:
    """Return a note if a study has results for other jobs than those of its latest submit, as after `-o seed=3`."""
    names, hashes = {job.job_name for job in jobs}, {job.spec_hash for job in jobs}
    own = [job for job in ledger.of_names([name], ledger.project_of(jobs)) if job.series and not job.smoke]
    others = [job for job in own if job.job_name not in names and job.spec_hash not in hashes]
    omitted = sorted({job.job_name for job in others if job.final and job.final["state"] == State.SUCCEEDED})
    if not omitted:
        return []
    fact = f"The latest submit of {name} leaves out {len(omitted)} of its earlier jobs, such as {omitted[0]}."
    return [Note("earlier runs", fact, advice="If its spec has them, submit it again without options to include them.")]
