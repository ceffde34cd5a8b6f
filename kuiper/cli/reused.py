"""The part of `kuiper submit` that leaves out the jobs that have already succeeded, and says why others run again."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import typer

from kuiper.cluster.paths import absolute
from kuiper.cluster.prepare.compose import composed
from kuiper.cluster.prepare.run_dirs import record_study
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus
from kuiper.cluster.runs.studies import of_spec
from kuiper.cluster.runs.submits import record_submit
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.study.finding import Finding, Need
from kuiper.cluster.study.input_files import CHANGED
from kuiper.cluster.study.reuse import apply_new_scores, remaining, search
from kuiper.cluster.study.wandb_group import record_missing_runs
from kuiper.display.dashboards import missing_run_lines
from kuiper.display.output import job_json, note, print_json, short
from kuiper.results.caveats import counted_labels
from kuiper.results.wandb_trial import Trial
from kuiper.spec.job import Spec

SHOWN = 5
"""Reasons to run again that are named."""


class Remaining(NamedTuple):
    """The work that a submit has left.

    Attributes:
        spec: without the jobs that need no run.
        reused: the run directory of each cell whose run has another name.
        found: the result of the search for each job.
    """

    spec: Spec
    reused: dict[str, str]
    found: Sequence[Finding] = ()


def remaining_work(spec: Spec, accept_code: bool, as_json: bool, quiet: bool, trial: Trial | None) -> Remaining:
    """Leave out the jobs that have already succeeded; exit with 0 if no job remains."""
    found = search(composed(spec, spec.mode == "simulate"), accept_code)
    if (read_again := apply_new_scores(found)) and not quiet:
        runs = "one run" if read_again == 1 else f"{read_again} runs"
        note(f"script.scores or script.rounds has changed: the lines of {runs} were read again")
    jobs = [one.job for one in found if one.need is Need.DONE and one.job]
    statuses = observe(jobs)
    note(*_success_lines(jobs, statuses, len(found), quiet), *_rerun_lines(found))
    left, reused = remaining(spec, found)
    if left is None:
        _record_reuse(spec, reused, jobs, trial)
        _print_reused(jobs, statuses, as_json, quiet)
        raise typer.Exit(0)
    if queued := len(left.skip) - len(jobs):
        note(f"{queued} of {len(found)} jobs are already queued or running")
    return Remaining(left, reused, found)


def _success_lines(jobs: Sequence[Job], statuses: Sequence[JobStatus], total: int, quiet: bool) -> Iterator[str]:
    """Yield one line on the reused runs. `quiet` keeps it only if a result has a mark."""
    marks = counted_labels((["diverged"] * (one.diverged is not None) + [*one.caveats] for one in statuses), len(jobs))
    if jobs and (marks or not quiet):
        single = f"{jobs[0].job_name} has already succeeded as {jobs[0].run_id} in {short(jobs[0].run_dir)}"
        yield "; ".join([f"{len(jobs)} of {total} jobs have already succeeded" if jobs[1:] else single, *marks])


def _rerun_lines(found: Sequence[Finding]) -> Iterator[str]:
    """Yield each reason why jobs whose spec is unchanged run again, as `plan` gives it."""
    again = [one for one in found if one.degraded or one.wrong or one.missing or one.files or one.inputs]
    for because, count in Counter(one.because for one in again).most_common(SHOWN):
        yield f"{'one job runs' if count == 1 else f'{count} jobs run'} again: {because}"
    if any((one.files or one.inputs) and CHANGED not in one.inputs.values() for one in again):
        yield "--accept-code keeps earlier results"


def _record_reuse(spec: Spec, reused: dict[str, str], jobs: Sequence[Job], trial: Trial | None) -> None:
    """Record a study and its labels although none of its jobs starts."""
    if study := of_spec(spec, reused):
        record_study(study, absolute(spec.log_path), lambda line, host="": note(line), smoke=spec.smoke_test)
    record_submit(spec, jobs)
    tell_missing_runs(spec)
    if trial:
        from kuiper.api.sweep import as_trial

        with as_trial(spec, jobs, trial):
            pass  # The trial gets the score of the reused runs.


def tell_missing_runs(spec: Spec) -> None:
    """Say which reused runs the wandb group of a submitted study lacks."""
    if folder := record_missing_runs(spec):
        note(*missing_run_lines(folder))


def _print_reused(jobs: Sequence[Job], statuses: Sequence[JobStatus], as_json: bool, quiet: bool) -> None:
    if as_json:
        print_json([job_json(job, status) for job, status in zip(jobs, statuses, strict=True)])
    else:
        print("\n".join(job.run_id for job in jobs) if quiet else "nothing to do: every run has already succeeded")
