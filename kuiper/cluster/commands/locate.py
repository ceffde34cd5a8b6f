"""Resolve the JOB argument of the commands that also work on runs that were submitted from another machine."""

from __future__ import annotations

import sys
from pathlib import Path

from kuiper.cluster.runs import ledger
from kuiper.cluster.runs.ledger import Job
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
    """Return the `job_name` of a spec file, and any other argument unchanged."""
    if not is_spec_file(key):
        return key
    from kuiper.cluster.commands.discover import name_of_spec

    return name_of_spec(Path(key))


def locate(key: str, destructive: bool = False) -> list[Job]:
    """Like `ledger.find`, but also accept a spec file, and the name of a job whose server is on this machine.

    Raises:
        UsageError: `destructive` is set, and a name or file selects the run of another user or spec.
    """
    jobs = _locate(key, destructive)
    if others := [job for job in jobs if _is_of_others(job, key)]:
        message = f"{others[0].lock} is of another user or spec: it was submitted{others[0].from_submitter}"
        if not destructive:
            warn(key, message)
        elif not _is_confirmed(message):
            ids = " ".join(job.run_id for job in others)
            raise UsageError(message, f"nothing was stopped; such a run is selected only by its id: {ids}")
    return jobs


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
