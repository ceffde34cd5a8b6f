"""The latest submit from each spec file, for job names that several files of a project share.

A run records its own spec file, but not the files whose submits have reused it. Each submit therefore leaves a record
in LOG_PATH/.submits/NAME/FILE. It has the form of a study that reuses all its runs, so the path of that folder is a
key that `ledger.find` and the analysis accept like the name of a study.
"""

import os
import shlex
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import unquote

from kuiper.cluster.files import make_folder, write_json
from kuiper.cluster.paths import SUBMITS, is_submit_folder
from kuiper.cluster.runs import ledger, studies
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.permissions import files_of_spec, restrict
from kuiper.cluster.runs.project import Project, spec_file_of
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.studies import StudyRecord
from kuiper.errors import SpecError, UnknownJob
from kuiper.results import display_names
from kuiper.results.notes import Note

if TYPE_CHECKING:
    from kuiper.spec.job import Spec
    from kuiper.spec.merge import Names

SINGLE = ""
"""The only cell in the record of a job that is no study."""


class Reader(NamedTuple):
    """A job or study that shows a run. `file` is its spec file, or None if that is gone or unknown."""

    name: str
    file: Path | None

    def __str__(self) -> str:
        return f"{self.name} of {os.path.relpath(self.file)}" if self.file else self.name


def record_submit(spec: Spec, jobs: Sequence[Job]) -> None:
    """Record the `labels` of a spec that was submitted, and the runs that its file now stands for.

    Args:
        jobs: the runs that the submit has started or reused. Those of a study are taken from its own record.
    """
    project, name = Project.of_spec(spec), spec.job_name
    if (project.log_path / name).is_dir():
        restrict(project.log_path / name, files_of_spec(spec))
    studies.save_labels(spec)
    if spec.smoke_test or not (project.log_path / name).is_dir():
        return
    if spec.study and (record := studies.load(project.log_path / name)):
        runs = ledger.runs_by_cell(record, project.log_path / name, ledger.of_names([name], project))
    else:
        record, runs = StudyRecord(name, cells={SINGLE: {}}), {SINGLE: jobs[0]}
    reused = {cell: str(job.run_dir) for cell, job in runs.items() if job}
    folder = make_folder(_folder(project.log_path, name, spec.path.resolve()))
    restrict(folder, files_of_spec(spec))
    replace(record, reused=reused, runs={}, submitted=time.time()).save(folder)
    write_json(folder / display_names.FILE, {"labels": spec.labels})


def files_of(name: str, project: Project) -> list[Path]:
    """Return the spec files from which a name was submitted in a project, the latest last. Smoke tests come first."""
    times = [(studies.submitted(folder), file_of(folder)) for folder in project.log_path.glob(f"{SUBMITS}/{name}/*")]
    for job in ledger.of_names([name], project):
        if not (job.series and job.retry_of) and (file := spec_file_of(job.paths)):
            times.append((0.0 if job.smoke else job.created, file))
    latest_first = dict.fromkeys(file for _, file in sorted(times, reverse=True))
    return list(latest_first)[::-1]


def key_of(file: Path, name: str, project: Project) -> str:
    """Return the key for `ledger.find` that selects the latest submit of a name from one of its `files_of`."""
    folder, runs = _folder(project.log_path, name, file), ledger.of_names([name], project)
    stored = studies.load(folder)
    own = [job for job in runs if spec_file_of(job.paths) == file and not (job.series and job.retry_of)]
    if ledger.reuses_results(stored) or not all(job.smoke for job in own):
        own = [job for job in own if not job.smoke]
    unrecorded = [job for job in own if stored is None or (job.created > stored.submitted and not job.retry_of)]
    record = _record_of(name, unrecorded) if unrecorded else stored
    if record is None:
        return name
    record = _with_retries(record, runs)
    if SINGLE in record.reused:
        return Path(record.reused[SINGLE]).name
    if files_of(name, project)[-1] == file:
        of_name = ledger.find(name, project)
        if unrecorded[-1] in of_name if unrecorded else _run_dirs(of_name) == set(record.reused.values()):
            return name
    if record != stored:
        record.save(make_folder(folder))
    return str(folder)


def _record_of(name: str, runs: Sequence[Job]) -> StudyRecord:
    """Infer the record of a submit that left none: it was a smoke test, failed, or was made by an earlier release."""
    newest = runs[-1]
    if not newest.series:
        return StudyRecord(name, cells={SINGLE: {}}, reused={SINGLE: str(newest.run_dir)})
    by_cell = {job.job_name.partition("/")[2]: job for job in runs if job.cell.keys() == newest.cell.keys()}
    cells = {cell: job.cell for cell, job in by_cell.items()}
    reused = {cell: str(job.run_dir) for cell, job in by_cell.items()}
    return StudyRecord(name, cells=cells, reused=reused, submitted=newest.created)


def _with_retries(record: StudyRecord, runs: Sequence[Job]) -> StudyRecord:
    """Replace each run of a record by its latest retry. `runs` are sorted by age."""
    reused = dict(record.reused)
    cell_of = {Path(run_dir).name: cell for cell, run_dir in reused.items()}
    for job in runs:
        if job.retry_of in cell_of and job.created > record.submitted:
            cell = cell_of[job.run_id] = cell_of[job.retry_of]
            reused[cell] = str(job.run_dir)
    return replace(record, reused=reused)


def selecting(jobs: Sequence[Job]) -> tuple[str, Path | None]:
    """Return the key of the smallest submit that has all these jobs of a study, and its file if several share the name.

    The key is "" if no submit has them any more.
    """
    name, project = ledger.study_of(jobs) or jobs[0].job_name, ledger.project_of(jobs)
    files = files_of(name, project)
    keys: dict[str, Path | None] = {key_of(file, name, project): file for file in files[::-1] if files[1:]}
    found = {}
    for key in keys or [name]:
        with suppress(UnknownJob):
            found[key] = _run_dirs(ledger.find(key, project))
    having = [key for key in found if _run_dirs(jobs) <= found[key]]
    key = min(having, key=lambda key: len(found[key]), default="")
    return key, keys.get(key)


def word_for(jobs: Sequence[Job]) -> str:
    """Return the JOB argument for a command that kuiper prints about a run, or about some jobs of a study.

    That is a run id, the name of the study, or its spec file if several files share the name. If none of these
    selects all the jobs, it is the id of the first.
    """
    key, file = selecting(jobs) if jobs[1:] else ("", None)
    name = ledger.study_of(jobs)
    if file and _job_name_in(file) == name:
        return shlex.quote(os.path.relpath(file))
    return name if key and key == name else jobs[0].run_id


def _job_name_in(file: Path) -> str:
    """Return the `job_name` that a spec file has now; "" if it is gone or invalid."""
    try:
        return read_spec(file).job_name
    except SpecError:
        return ""


def read_spec(path: Path, choices: Callable[[], Names] = dict, key: str = "") -> Spec:
    """Read the name, hosts and one top-level key of a spec. Other problems do not matter, such as missing data."""
    from kuiper.spec import reader, source  # `status` and `stop` usually do without these imports.
    from kuiper.spec.schema import InvalidSpec

    spec, problems, _ = reader.read(path, source.load(path), (), (), False, {}, choices, lambda *_: "")
    if not spec.job_name:
        raise InvalidSpec(problems)
    if own := [problem for problem in problems if key and problem.key.partition(".")[0] == key]:
        raise InvalidSpec(own)
    return spec


def _run_dirs(jobs: Sequence[Job]) -> set[str]:
    return {str(job.run_dir) for job in jobs}


def remove_without_runs(log_path: Path) -> None:
    """Remove the records of the submits whose runs are all gone. A name then means its latest submit that is left."""
    for folder in log_path.glob(f"{SUBMITS}/*/*"):
        if (record := studies.load(folder)) and not any(map(os.path.exists, record.reused.values())):
            shutil.rmtree(folder, ignore_errors=True)
            _fall_back(log_path / folder.parent.name, record, list(folder.parent.iterdir()))
            with suppress(OSError):
                folder.parent.rmdir()
                folder.parents[1].rmdir()


def _fall_back(folder: Path, removed: StudyRecord, others: Sequence[Path]) -> None:
    """Replace the record of a study by that of the latest of its name's other submits, if it is the removed one."""
    current = studies.load(folder)
    if not (others and current and current.cells == removed.cells):
        return
    runs = [*map(Path, current.reused.values()), *(folder / cell / run_id for cell, run_id in current.runs.items())]
    if any(run.exists() for run in runs) or not (latest := studies.load(max(others, key=studies.submitted))):
        return
    if SINGLE in latest.cells:
        (folder / studies.FILE).unlink()
    else:
        latest.save(folder)


def readers(log_path: Path) -> dict[Path, list[Reader]]:
    """Return the jobs and studies of a log_path whose latest submit has a run, by run directory."""
    project, found = Project(log_path, log_path), dict[Path, list[Reader]]()
    for name in sorted(folder.name for folder in log_path.glob("[!.]*/")):
        files = files_of(name, project)
        shown = {file: _run_dirs_of(key_of(file, name, project), project) for file in files if file.exists()}
        for file, run_dirs in shown.items():
            for run_dir in run_dirs:
                found.setdefault(run_dir, []).append(Reader(name, file))
        for run_dir in _run_dirs_of(name, project).difference(*shown.values()):
            found.setdefault(run_dir, []).append(Reader(name, None))
    return found


def _run_dirs_of(key: str, project: Project) -> set[Path]:
    try:
        return {job.run_dir for job in ledger.find(key, project)}
    except UnknownJob:
        return set()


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


def as_word(key: str) -> str:
    """Return a key as a user would write it: the spec file in place of the folder of its record."""
    return os.path.relpath(file_of(Path(key))) if is_submit_folder(key) else key


def file_of(folder: Path) -> Path:
    """Return the spec file of the record in a folder."""
    return (folder.parents[3].resolve() / unquote(folder.name)).resolve()


def _folder(log_path: Path, name: str, file: Path) -> Path:
    relative = os.path.relpath(file, log_path.parent.resolve())  # It stays valid if the project is moved.
    return log_path / SUBMITS / name / relative.replace("%", "%25").replace("/", "%2F")
