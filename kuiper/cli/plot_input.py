"""The curves that `plot` draws, from jobs that may still be running and from training_perf files."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from kuiper._base.score import Score
from kuiper.cluster.commands.locate import locate
from kuiper.cluster.runs.active import is_server_left_alone
from kuiper.cluster.runs.fetch import update_copies
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.study.search.state import without_pruned
from kuiper.display.cells import cell_name
from kuiper.display.once import once_each
from kuiper.display.output import note, short
from kuiper.errors import JobFailed, JobStopped, KuiperError, NotEnded, PartlyDone, RecordError, UsageError

if TYPE_CHECKING:  # The analysis brings NumPy, which no module of the command line may import at its top.
    from kuiper.analysis.curves import Curve
    from kuiper.analysis.runs import Run
    from kuiper.analysis.study import Runs


@dataclass(frozen=True)
class PlotInput:
    """Everything that `plot` has loaded.

    Attributes:
        runs: gives the axes, the tuning and the labels.
        numbers: the curves of each metric.
        score: the first metric.
        missing: an error for each name that has no evaluation.
    """

    runs: Runs
    numbers: list[list[Curve]]
    score: Score
    missing: list[KuiperError]


def load_input(keys: Sequence[str], metrics: Sequence[str], include_degraded: bool) -> PlotInput:
    """Load the curves of some metrics, by default of the primary one. Runs that are left out get a note.

    Raises:
        KuiperError: no run has an evaluation, or none has the metric.
    """
    from kuiper.analysis.curves import average, shared_score
    from kuiper.analysis.foreign import metric_named
    from kuiper.analysis.loading import load_chosen
    from kuiper.analysis.study_parts import split_name

    wholes = {key: split_name(key)[0] for key in keys if not Path(key).is_file()}
    found = {key: without_pruned(whole, locate(whole)) for key, whole in wholes.items()}
    seen, old = _observe([job for jobs in found.values() for job in jobs])
    run_dirs, missing = _with_evaluation(found, seen, old)
    if not (readable := [key for key in keys if key not in missing]):
        raise _all_empty([*missing.values()])
    try:
        runs = load_chosen(readable, include_degraded, values=metrics)
    except RecordError:  # The results of some jobs cannot be fetched, and have had their note.
        if any(key != whole for key, whole in wholes.items()):
            raise
        runs = load_chosen([*run_dirs, *(key for key in keys if key not in found)], include_degraded, values=metrics)
    if not any(run.rounds for run in runs):
        raise RecordError(f"{readable[0]} has no evaluation yet", "wait for the first one")
    numbers = [average(_measuring(runs, metric_named(runs, name))) for name in metrics] or [average(runs)]
    return PlotInput(runs, numbers, shared_score(numbers[0]), [*missing.values()])


def _measuring(runs: Runs, metric: str) -> list[Run]:
    """Return the runs with the values of a metric. Those that lack it get a note."""
    found, errors = [], []
    for run in runs:
        try:
            found.append(run.measuring(metric, run._primary) if run.rounds else run)
        except UsageError as error:
            errors.append((run.name if run.is_foreign else short(run.folder), error))
    if errors and not any(run.rounds for run in found):
        raise errors[0][1]
    for line in once_each((name, error.message) for name, error in errors):
        note(f"{line}: left out")
    return found


def _observe(jobs: Sequence[Job]) -> tuple[dict[Path, JobStatus], Mapping[Path, str]]:
    """Fetch new evaluations. Return the status of each run directory, and the reason for each failed fetch."""
    observed = list(zip(jobs, observe(jobs), strict=True))
    old = update_copies(observed)
    for job, status in observed:
        if is_server_left_alone(job, status):
            note(f"{job.job_name}: {status.reason}")
    return {job.run_dir: status for job, status in observed}, old


def _with_evaluation(
    found: Mapping[str, Sequence[Job]], seen: Mapping[Path, JobStatus], old: Mapping[Path, str]
) -> tuple[list[Path], dict[str, KuiperError]]:
    """Return the run directories that have an evaluation, and an error for each name that has none."""
    run_dirs: dict[Path, None] = {}
    missing = {}
    for key, same in found.items():
        begun = [job for job in same if job.paths.process(job.processes[0].name).training_perf.exists()]
        run_dirs |= dict.fromkeys(job.run_dir for job in begun)
        without = [job for job in same if job.run_dir not in run_dirs]
        if not begun:
            missing[key] = _why_empty(without[0], seen[without[0].run_dir], old)
        facts = ((cell_name(job), old.get(job.run_dir) or _unevaluated(seen[job.run_dir])) for job in without if begun)
        for line in once_each(facts):
            note(f"{line}: left out")
    return list(run_dirs), missing


def _unevaluated(status: JobStatus) -> str:
    reason = status.reason.partition("\n")[0] if status.state.final else ""
    return f"{status.state} and has no evaluation{reason and f' ({reason})'}"


def _why_empty(job: Job, status: JobStatus, old: Mapping[Path, str]) -> KuiperError:
    """Return the error for a job without an evaluation. Its exit code follows the state of the job."""
    name, state = f"{job.job_name} {job.run_id}", status.state
    if job.run_dir in old:
        return PartlyDone(old[job.run_dir], f"see `kuiper status {job.run_id}`")
    why = f": {status.reason}" if status.reason else ""
    if not state.final:
        return NotEnded(
            f"{name} is {state} and has no evaluation yet", f"wait for the first: `kuiper status {job.run_id} -w`"
        )
    if state is State.STOPPED:
        return JobStopped(
            f"{name} was stopped before its first evaluation", f"run it again: `kuiper retry {job.run_id}`"
        )
    if job.kind.prints_scores and state is State.SUCCEEDED:
        remedy = f"compare script.scores with `kuiper logs {job.run_id}`, and submit again, which reruns nothing"
        return JobFailed(f"{name} has no evaluation: no line of its script gave the primary metric", remedy)
    return JobFailed(f"{name} is {state} and has no evaluation{why}", f"see why: `kuiper logs {job.run_id} --errors`")


def _all_empty(missing: Sequence[KuiperError]) -> KuiperError:
    """Combine the errors of all jobs into one, with the exit code and remedy of the most severe."""
    worst = min(missing, key=lambda each: each.exit_code)
    return type(worst)("; ".join(each.message for each in missing), worst.remedy)
