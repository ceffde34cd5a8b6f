"""Decide which runs the JOB argument of a command means.

- A run id or a folder of the logs means that run.
- A name means its newest run, or the runs of its study's latest submit, including reused ones.
- A spec file means its `job_name`. If several files have submitted that name, it means the latest submit from this one.

Commands that watch or stop jobs also take the other active runs of that name or file.
"""

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kuiper.cluster.paths import RunPaths
from kuiper.cluster.runs import ledger, submits
from kuiper.cluster.runs.active import runs_to_stop
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.project import Project, is_here, spec_file_of
from kuiper.cluster.runs.recovery_record import is_watched
from kuiper.cluster.runs.submits import word_for
from kuiper.cluster.runs.watch import observe, observe_unfinished
from kuiper.errors import UnknownJob, UsageError
from kuiper.files.messages import warn


@dataclass(frozen=True)
class Selection:
    """The runs that a word means.

    Attributes:
        name: the job name or run id that the word stands for.
        key: selects `jobs` in `ledger.find`. It is `name`, unless `file` is set.
        file: the spec file, if other files have submitted the same name.
    """

    name: str
    key: str
    jobs: list[Job]
    file: Path | None = None

    def owns(self, job: Job) -> bool:
        """Return False for a run of another name or file, which the submit may have reused."""
        has_name = self.name in (job.job_name, job.series, job.run_id)
        return has_name and (self.file is None or spec_file_of(job.paths) == self.file)

    def other_active(self) -> list[Job]:
        """Return the active runs of the name or file that are not in its latest submit, such as resumed ones."""
        ids = {job.run_id for job in self.jobs}
        of_name = ledger.of_names([self.name], ledger.project_of(self.jobs), with_found=bool(self.jobs[0].found))
        others = [job for job in of_name if job.run_id not in ids and self.owns(job)]
        tried = {job.run_id for job in others if job.paths.stopped.exists()}
        return runs_to_stop([], observe_unfinished(others), tried)

    def groups(self) -> list[list[Job]]:
        """Return the jobs of the latest submit, followed by each other active run."""
        return [self.jobs, *([job] for job in self.other_active())]


def is_spec_file(key: str) -> bool:
    """Return True if an argument is the path of a spec, and not the name of a job."""
    return (
        key.endswith((".yml", ".yaml"))
        and Path(key).is_file()
        and ("/" in key or not ledger.of_names([key], with_found=True))
    )


def select(word: str, action: str = "") -> Selection:
    """Return the runs that a word means. They may have been submitted from another machine.

    Args:
        action: "stop" or "clean". These commands refuse runs that may not be meant.

    Raises:
        UnknownJob: there is none.
        UsageError: `action` is set, and a name or file selects the run of another user or spec.
    """
    selection = _select(word, action)
    if not is_spec_file(word):
        _name_the_file(selection.name, selection.jobs)
    return selection


def _select(word: str, action: str = "") -> Selection:
    word = ledger.name_of(word)
    selection = _of_file(Path(word), action) if is_spec_file(word) else _of_name(word, action)
    if others := [job for job in selection.jobs if _is_of_others(job, word)]:
        message = f"{others[0].lock} is of another user or spec: it was submitted{others[0].from_submitter}"
        if not action:
            warn(word, message)
        elif not _is_confirmed(f"{message}. {action.capitalize()} it?"):
            ids = " ".join(job.run_id for job in others)
            raise UsageError(message, f"nothing was changed; such a run is selected only by its id: {ids}")
    return selection


def locate(key: str) -> list[Job]:
    """Return the jobs of a key from `as_name`. They may have been submitted from another machine."""
    return _select(key).jobs


class FileKey(str):
    """The key for `ledger.find` that a spec file stands for, with that file."""

    file: Path


def as_name(word: str) -> str:
    """Return the key for `ledger.find` that a word stands for. A run directory can be read without a name.

    Raises:
        UsageError: in the working directory, the name of a spec stands for the runs of another project.
    """
    if not is_spec_file(word):
        if RunPaths(Path(word)).config.is_file():
            return word
        name = ledger.name_of(word)
        with suppress(UnknownJob):  # It may be a file of results.
            _name_the_file(name, ledger.find(name))
        return name
    selection = select(word)
    if {job.run_dir for job in selection.jobs} != {job.run_dir for job in ledger.find(selection.key)}:
        remedy = f"run this command in {Path(word).absolute().parent}"
        raise UsageError(f"another project also has a job {selection.name!r}", remedy)
    key = FileKey(selection.key)
    key.file = Path(word)
    return key


def shown_by_others(selections: Sequence[Selection]) -> dict[Path, str]:
    """Return a spec file or study that shows a run, by run directory, apart from the selected files and studies."""
    selected = set()
    for selection in selections:
        name = selection.name.partition("/")[0]
        files = submits.files_of(name, ledger.project_of(selection.jobs))
        selected |= {(name, None), (name, selection.file or next(reversed(files), None))}
    found: dict[Path, str] = {}
    for log_path in {job.paths.log_path for selection in selections for job in selection.jobs}:
        for run_dir, readers in submits.readers(log_path).items():
            if others := [reader for reader in readers if reader not in selected]:
                found[run_dir] = str(others[-1])
    return found


def active_here() -> list[list[Job]]:
    """Return the active jobs of the project in or around the working directory, each with the rest of its study."""
    unfinished = [job for job in ledger.jobs() if job.final is None or is_watched(job)]
    own = [job for job in unfinished if is_here(job.paths) or Path.cwd().is_relative_to(job.project.folder)]
    found: list[list[Job]] = []
    shown: set[Path] = set()
    for job, status in zip(own, observe(own), strict=True):
        if (not status.over or status.awaits_recovery) and job.run_dir not in shown:
            whole = ledger.find(job.series, job.project) if job.series else []
            found.append(whole if job.run_dir in {one.run_dir for one in whole} else [job])
            shown.update(one.run_dir for one in found[-1])
    return found


def _is_of_others(job: Job, key: str) -> bool:
    if not job.found or job.run_id == key:
        return False
    is_other_file = is_spec_file(key) and Path(key).resolve() != Path(job.found["spec"]).resolve()
    return is_other_file or job.found.get("is_of_other_user", False)


def _is_confirmed(question: str) -> bool:
    if not (sys.stdin and sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _of_file(path: Path, action: str) -> Selection:
    from kuiper.cluster.commands import discover  # This reads specs, which `status` and `stop` usually do without.

    spec = discover.read_hosts(path)
    discover.search_hosts(spec, path)
    name, project, file = spec.job_name, Project.of_spec(spec), path.resolve()
    files = submits.files_of(name, project)
    if file in files and files[1:]:
        key = submits.key_of(file, name, project)
        return Selection(name, key, ledger.find(key, project), file)
    jobs = ledger.find(name, project)
    if files and file not in files:
        message = f"{name} was not submitted from this file, but from {_submitter_file(jobs, files)}"
        if action:
            remedy = f"if you mean that one, run `kuiper {action} {word_for(jobs)}`"
            raise UsageError(f"{path}: {message}", remedy)
        warn(path, f"{message}, whose run this is")
    return Selection(name, name, jobs)


def _of_name(name: str, action: str) -> Selection:
    try:
        jobs = ledger.find(name, destructive=bool(action))
    except UnknownJob:
        if not (jobs := _on_this_host(name)):
            raise
        return Selection(name, name, jobs)
    if any(job.found and (action or not job.final) for job in jobs):  # It may have been moved or restarted since.
        from kuiper.cluster.commands.discover import refresh

        if spec := next(job.found["spec"] for job in jobs if job.found):
            refresh(Path(spec))
            jobs = ledger.find(name, destructive=bool(action))
        else:
            jobs = _on_this_host(name) or jobs
    return Selection(name, name, jobs)


def _on_this_host(name: str) -> list[Job]:
    from kuiper.cluster.commands.discover import runs_on_this_host

    return runs_on_this_host(name)


def _name_the_file(name: str, jobs: Sequence[Job]) -> None:
    """Say whose submit a name means, if several spec files share it."""
    if any(job.lock == name for job in jobs):
        files = [file for file in submits.files_of(name, ledger.project_of(jobs)) if file.is_relative_to(Path.cwd())]
        if files[1:]:
            warn(name, f"{len(files)} files share this job_name; this is the job of {_submitter_file(jobs, files)}")


def _submitter_file(jobs: Sequence[Job], files: Sequence[Path]) -> str:
    """Return the one of a name's files whose submit the name means, given the name's jobs."""
    own = None if jobs[1:] else spec_file_of(jobs[0].paths)
    return os.path.relpath(own or files[-1])
