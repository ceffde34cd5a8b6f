"""Resolve the JOB argument of the commands that also work on runs that were submitted from another machine."""

from __future__ import annotations

import sys
from pathlib import Path

from kuiper.cluster.paths import RunPaths
from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.project import is_here
from kuiper.cluster.runs.recovery_record import is_watched
from kuiper.cluster.runs.watch import observe
from kuiper.errors import UnknownJob, UsageError
from kuiper.files.messages import warn


def is_spec_file(key: str) -> bool:
    """Return True if an argument is the path of a spec, and not the name of a job."""
    return (
        key.endswith((".yml", ".yaml"))
        and Path(key).is_file()
        and ("/" in key or not ledger.of_names([key], with_found=True))
    )


def as_name(key: str) -> str:
    """Return the name that a spec file or a job's folder stands for. A run directory can be read without a name."""
    if not is_spec_file(key):
        return key if RunPaths(Path(key)).config.is_file() else ledger.name_of(key)
    from kuiper.cluster.commands.discover import name_of_spec

    return name_of_spec(Path(key))


def locate(key: str, destructive: bool = False) -> list[Job]:
    """Like `ledger.find`, but also accept a spec file, and the name of a job whose server is on this machine.

    Raises:
        UsageError: `destructive` is set, and a name or file selects the run of another user or spec.
    """
    key = ledger.name_of(key)
    jobs = _locate(key, destructive)
    if others := [job for job in jobs if _is_of_others(job, key)]:
        message = f"{others[0].lock} is of another user or spec: it was submitted{others[0].from_submitter}"
        if not destructive:
            warn(key, message)
        elif not _is_confirmed(message):
            ids = " ".join(job.run_id for job in others)
            raise UsageError(message, f"nothing was stopped; such a run is selected only by its id: {ids}")
    return jobs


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


def _is_confirmed(message: str) -> bool:
    if not (sys.stdin and sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    print(f"{message}. Stop it? [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _locate(key: str, destructive: bool) -> list[Job]:
    jobs, unknown = [], None
    if not is_spec_file(key):
        try:
            jobs = ledger.find(key, destructive=destructive)
        except UnknownJob as error:
            unknown = error
        if jobs and not any(job.found and (destructive or not job.final) for job in jobs):
            return jobs

    from kuiper.cluster.commands import discover  # This reads specs, which `status` and `stop` usually do without.

    if is_spec_file(key):
        return discover.runs_of_spec(Path(key))
    if spec := next((job.found["spec"] for job in jobs if job.found), ""):  # The run may have moved since.
        discover.refresh(Path(spec))
        return ledger.find(key, destructive=destructive)
    if not (jobs := discover.runs_on_this_host(key) or jobs) and unknown:
        raise unknown
    return jobs
