"""Write the artifact of some jobs or studies as a zip file."""

import io
import os
import shutil
import zipfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from kuiper.agent.files import replacing
from kuiper.artifact.aliases import LOGS, Aliases
from kuiper.artifact.clues import clues_of, deleted_names, findings
from kuiper.artifact.readme import readme
from kuiper.artifact.records import Files, RunRecords, encoded
from kuiper.artifact.sources import Sources
from kuiper.artifact.specs import Specs
from kuiper.cluster.files import read_json
from kuiper.cluster.prepare.edits import Edits, unsubmitted_files
from kuiper.cluster.prepare.used_code import stale_notes
from kuiper.cluster.runs import ledger, studies
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus
from kuiper.cluster.runs.submits import as_word, omitted_notes
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.study.search.state import state_of
from kuiper.config import artifact_manifest
from kuiper.errors import ConflictError, KuiperError, UsageError
from kuiper.kinds.private_files import closed_bits
from kuiper.results import display_names
from kuiper.results.notes import changed_since
from kuiper.results.stored_variables import with_references
from kuiper.results.variables import ordinals_of


@dataclass(frozen=True)
class Artifact:
    """An archive that was written.

    Attributes:
        findings: the lines that have a string which identifies the author.
        included: the spec, and the files that were copied unchanged.
        left_out: the datasets and large files that a replay needs, by their names in the artifact.
    """

    path: str
    runs: int
    files: int
    bytes: int
    findings: list[str]
    warnings: list[str]
    included: list[str]
    left_out: list[str]


def require_writable(path: Path) -> None:
    """Raise UsageError unless `path` can name an archive."""
    if path.suffix != ".zip" or path.is_dir() or not path.parent.is_dir():
        raise UsageError(f"--artifact is {path}", "name a .zip file in a folder that exists")


def write_artifact(
    named: Mapping[str, Sequence[Job]], path: Path, checkpoints: bool = False, setup: Callable[..., str] | None = None
) -> Artifact:
    """Write the archive of some jobs or studies, given their runs by name. The records must be on this machine.

    Args:
        setup: returns the set-up table of a name, given a function that makes a text anonymous.

    Raises:
        ConflictError: a job has not ended.
        RecordError: a search has not ended, or a record is damaged.
        UsageError: they belong to several projects.
    """
    ordered = {key: sorted(named[key], key=lambda job: (job.series == key, job.created))[::-1] for key in named}
    folder, *others = {jobs[0].project.folder for jobs in ordered.values()}
    if others:
        raise UsageError(f"these jobs have their specs in {folder} and in {others[0]}", "write an archive for each")
    aliases = Aliases(folder)
    for process in (process for jobs in named.values() for job in jobs for process in job.processes):
        aliases.host(process.host)
    every = {job.run_dir: job for jobs in ordered.values() for job in jobs}
    configs = {run_dir: with_references(ledger.config_of(job), run_dir) for run_dir, job in every.items()}
    ordinals = dict(zip(configs, ordinals_of([*configs.values()]), strict=True))
    records = {
        key: [
            RunRecords(job, status, configs[job.run_dir], ordinals[job.run_dir], aliases)
            for job, status in zip(jobs, _final_statuses(key, jobs), strict=True)
        ]
        for key, jobs in ordered.items()
    }
    newest_first = sorted(records, key=lambda key: -ordered[key][0].created)
    runs = list({run.folder: run for key in newest_first for run in records[key]}.values())  # Studies may share runs.
    started = [run for run in runs if run.has_started] or runs
    sources = Sources(runs, aliases, checkpoints)
    files = {f"{run.folder}/{name}": each for run in runs for name, each in sources.of_run(run).items()}
    parts = []
    for key in newest_first:
        study = studies.load(ordered[key][0].paths.log_path / key)
        parts.append(specs := Specs(records[key], study, sources))
        files |= {f"{run.folder}/{name}": each for run in specs.runs for name, each in specs.of_run(run).items()}
        files |= _study_files(specs.name, study, specs.runs, aliases)
        if setup and any(job.kind.has_settings for job in ordered[key]):
            files[f"setup/{specs.name}.md"] = setup(key, aliases.labels).encode()
        sources.warnings.update(map(str, omitted_notes(key, named[key])))
        sources.older.update(unsubmitted_files(specs.name, ordered[key][0]))
    files = {sources.from_top(name): content for name, content in (files | sources.files).items()}
    digests = {name: artifact_manifest.digest(name, files[name]) for name in sorted(files)}
    files[artifact_manifest.FILE] = encoded(artifact_manifest.FILE, {"files": digests})
    files["ARTIFACT.md" if "README.md" in files else "README.md"] = readme(parts[::-1], started, sources).encode()
    published = [each.name.partition("/")[0] for each in parts]
    _write(path, "artifact" if parts[1:] else published[0], files, sources, closed_bits(configs, path.parent))
    found = findings(files, clues_of(runs, aliases))
    own = sorted(name for name in sources.files if not name.startswith(f"{LOGS}/"))
    size, warnings = path.stat().st_size, [*sorted(sources.warnings), *_outdated(started, sources, published)]
    return Artifact(str(path.absolute()), len(started), len(files), size, found, warnings, own, sorted(sources.absent))


def _final_statuses(key: str, jobs: Sequence[Job]) -> Sequence[JobStatus]:
    statuses = observe(jobs)
    if active := next((job for job in jobs if job.final is None), None):
        word = as_word(key)
        commands = f"`kuiper wait {word}`" + ("" if active.found else f" or `kuiper stop {word}`")
        raise ConflictError(f"{active.job_name}{active.from_submitter} has not ended", f"run {commands} first")
    if search := state_of(key, jobs, statuses):
        search.require_end()
    return statuses


def _outdated(runs: Sequence[RunRecords], sources: Sources, published: Sequence[str]) -> list[str]:
    """Return warnings about the code, names and data that have changed since the runs."""
    warnings = [str(note) for note in stale_notes(run.job.run_dir for run in runs)]
    if older := ", ".join(sorted(sources.older)):
        warnings = [" ".join([*warnings, f"The archive holds an older text in {older}. Submit again for today's."])]
    deleted = {name: run.folder for run in runs for name in deleted_names(run, published)}
    warnings += [f"{folder} still has {name!r}, which you deleted from its spec" for name, folder in deleted.items()]
    edits, included = Edits(), {Path(name).name for name in sources.files}  # `Sources` has warned of these.
    data = {run.job.run_dir: set(edits.data(run.job.run_dir, run.resolved)) - included for run in runs}
    return [*warnings, *map(str, changed_since("data changed", "Data", data))]


def _study_files(name: str, study: studies.StudyRecord | None, runs: Sequence[RunRecords], aliases: Aliases) -> Files:
    """Return study.json, and the `labels` of the study and of the jobs whose runs it reuses."""
    files: Files = {}
    tops = {name.partition("/")[0]: runs[0], **{run.name.partition("/")[0]: run for run in runs}}
    for top, run in tops.items():
        if labels := read_json(run.job.paths.log_path / top / display_names.FILE):
            files[f"{LOGS}/{top}/{display_names.FILE}"] = encoded(display_names.FILE, aliases.labels(labels))
    if study:
        folders = {str(run.job.run_dir): os.path.relpath(run.folder, f"{LOGS}/{name}") for run in runs}
        cells = {cell: aliases.cell(cell, labels) for cell, labels in study.cells.items()}
        fields = {key: value for key, value in asdict(study).items() if key != "experiment"}  # It may name paths.
        record = aliases.labels(fields | {"reused": {}, "continued": {}}) | {
            "cells": {cells[cell]: aliases.labels(labels) for cell, labels in study.cells.items()},
            "runs": {cells[cell]: run_id for cell, run_id in study.runs.items()},
            "reused": {cells[cell]: folders[run] for cell, run in study.reused.items() if run in folders},
            "submitted": studies.submitted(runs[0].job.paths.log_path / name),
        }
        files[f"{LOGS}/{name}/{studies.FILE}"] = encoded(studies.FILE, record)
    return files


def _write(path: Path, folder: str, files: Files, sources: Sources, closed: int) -> None:
    """Write the archive atomically. It has no times, owners or modes of the original files but executable bits.

    Args:
        closed: the permissions that the archive itself must not have.
    """
    executables = set(map(sources.from_top, sources.executables))
    try:
        with replacing(str(path)) as temporary, zipfile.ZipFile(temporary, "w") as archive:
            os.chmod(temporary, os.stat(temporary).st_mode & ~closed)
            for name in sorted(set(map(sources.from_top, sources.folders)) - {"."}):
                archive.mkdir(f"{folder}/{name}", 0o755)
            for name, content in sorted(files.items()):
                mode = 0o100755 if name in executables else 0o100644
                entry = zipfile.ZipInfo(f"{folder}/{name}")
                entry.compress_type, entry.external_attr = zipfile.ZIP_DEFLATED, mode << 16
                entry.file_size = len(content) if isinstance(content, bytes) else content.stat().st_size
                original = io.BytesIO(content) if isinstance(content, bytes) else content.open("rb")
                with original, archive.open(entry, "w") as copy:
                    shutil.copyfileobj(original, copy)
    except OSError as error:
        raise KuiperError(f"cannot write {path}: {error}", "free space there, or choose another folder") from error
