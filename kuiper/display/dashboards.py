"""Lines about the trackers of jobs, for `status`, `collect` and the final summary."""

import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from kuiper.cluster.files import read_json
from kuiper.display.called import program
from kuiper.display.output import short
from kuiper.results.notes import first_few
from kuiper.results.wandb_copies import pending_copies
from kuiper.results.wandb_run import STATE

if TYPE_CHECKING:
    from kuiper.cluster.runs.ledger import Job
    from kuiper.cluster.runs.states import JobStatus


def tracker_lines(jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> Iterator[str]:
    """Yield the URL of one job's run, or of the projects of several, and name the trackers that failed."""
    states, off = [], []
    for job, status in zip(jobs, statuses, strict=True):
        # The hosts of a job that has ended are not always asked again. Its collected files serve then.
        first, folder = next(iter(status.processes), None), job.paths.process(job.processes[0].name).folder
        states.append((first.wandb if first else None) or read_json(folder / STATE) or {})
        off.append(first.trackers_off if first and first.reached else read_json(folder / "trackers.json") or {})
    urls = [state["url"] for state in states if state.get("url")]
    for url in urls if len(jobs) == 1 else dict.fromkeys(url.rpartition("/runs/")[0] for url in urls):
        yield f"wandb: {url}"
    if len(jobs) > 1 and (newest := max(jobs, key=lambda job: job.created)).series:
        yield from missing_run_lines(newest.paths.log_path / newest.series)
    if reasons := [reason for job, state in zip(jobs, states, strict=True) if (reason := _offline_reason(job, state))]:
        count, name = ("", jobs[0].run_id) if len(jobs) == 1 else (f" in {len(reasons)} jobs", jobs[0].series)
        yield f"wandb went offline{count} ({reasons[0]}); `{program()} collect {name}` shows how to upload"
    if reasons := [state["unsent"] for state in states if state.get("unsent")]:
        yield f"wandb lacks metrics that could not be forwarded ({reasons[0]}); `{program()} wait` tries again"
    for tracker in sorted({tracker for each in off for tracker in each}):
        reasons = [each[tracker] for each in off if tracker in each]
        count = "" if len(jobs) == 1 else f" in {len(reasons)} of {len(jobs)} jobs"
        yield f"tracker {tracker} went off{count} and lacks metrics: {reasons[0]}"


def _offline_reason(job: Job, state: Mapping[str, str]) -> str:
    """Return why a job's run went offline; "" if it did not, or if it has been uploaded since."""
    if not state.get("offline"):
        return ""
    from kuiper.cluster.watch.dashboards import is_uploaded  # It imports YAML, which `status` does without.

    return "" if is_uploaded(job) else state["offline"]


def missing_run_lines(study_folder: Path) -> Iterator[str]:
    """Name the reused runs that a study's wandb group lacks, and the command that uploads them."""
    if copies := pending_copies(study_folder):
        place = "group {group} of project {project}".format_map(copies[0].job["wandb"])
        cells = first_few([copy.job["job_name"].partition("/")[2] for copy in copies])
        yield f"wandb's {place} lacks reused runs ({cells}); upload with `{_upload_command([short(study_folder)])}`"


def _upload_command(folders: Sequence[str]) -> str:
    return shlex.join([sys.executable, "-m", "kuiper.record.trackers.upload", *folders])


def sync_lines(jobs: Sequence[Job]) -> Iterator[str]:
    """Yield the command that uploads the offline runs on this machine, of jobs that have ended."""
    from kuiper.cluster.credentials import has_login
    from kuiper.cluster.runs.watch import observe
    from kuiper.cluster.watch.dashboards import fallback_reason, is_incomplete, unsynced

    offline = [job for job in jobs if unsynced(job) or is_incomplete(job)]
    ended = [job for job, status in zip(offline, observe(offline), strict=True) if status.state.final]
    if len(ended) < len(offline):
        yield "wandb is still logging offline; collect again after the end to upload that"
    if partial := [short(job.run_dir) for job in ended if is_incomplete(job)]:
        yield "wandb's copy is incomplete, and `wandb sync` would lose or repeat steps; complete it with:"
        yield "  " + _upload_command(partial)
    if any(map(unsynced, ended)):
        reason = next(filter(None, map(fallback_reason, ended)), "")
        login = "" if has_login() else "after `wandb login`, "
        yield f"wandb logged offline{reason and f' ({reason})'}; {login}upload with:"
        yield "  " + shlex.join(["wandb", "sync", *(short(run) for job in ended for run in unsynced(job))])
