"""The summary that ends a followed run, in at most ten lines: state, result, files and the next command."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

from kuiper._base.score import ATTACK_SUCCESS, Score
from kuiper.cluster.files import read_json
from kuiper.cluster.runs import studies
from kuiper.cluster.runs.ledger import Job, study_of, unit_of
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.runs.submits import selecting, word_for
from kuiper.cluster.runs.watch import incomplete_copy
from kuiper.display.called import program
from kuiper.display.cells import FAILED, cell_name, headline
from kuiper.display.dashboards import tracker_lines
from kuiper.display.identical import identical_lines
from kuiper.display.log_warnings import study_lines
from kuiper.display.once import Told, once_each
from kuiper.display.output import dated_score_text, evaluation_text, marks_text, short
from kuiper.display.script_output import failure_lines, sharing_lines, written_lines
from kuiper.display.search import search_lines, tuned_summary
from kuiper.errors import KuiperError
from kuiper.results.attack_shares import share_lines
from kuiper.results.caveats import NO_SCORES, caveat_lines
from kuiper.results.disturbances import disturbance_lines
from kuiper.results.notes import NUMBERS, WARNING

REASON_LINES = 4
JOBS_LISTED = 5


def job_summary(job: Job, status: JobStatus, quiet: bool = False, told: Told | None = None) -> Iterator[str]:
    """Yield the summary of one job; `quiet` omits the next command. `told` has what was shown already."""
    unit, first = unit_of(job), job.paths.process(job.processes[0].name)
    took = ""
    if status.processes and status.processes[0].ended and status.processes[0].started:
        took = f" in {status.processes[0].ended - status.processes[0].started:.1f} s"
    yield f"{job.job_name}  {job.run_id}  {status.state}{took}  {marks_text(status, unit)}".rstrip()
    reason = status.reason.splitlines()
    if len(reason) > REASON_LINES:
        reason = [*reason[: REASON_LINES - 2], "...", reason[-1]]
    yield from (f"  {line}" for line in reason)
    yield from (f"  {line}" for line in failure_lines(status))
    yield from _remedy(job, status)
    if status.evaluation:
        yield f"  {unit} {status.evaluation.get('step')}: {evaluation_text(status.evaluation, unit)}"
    yield from (f"  {line}" for line in share_lines(first.training_perf, unit))
    yield from (f"  {line}" for line in caveat_lines(status.caveats))
    yield from _warnings([job], told or Told())
    yield from (f"  {line}" for line in disturbance_lines(first.training_perf, unit))
    yield from (f"  {line}" for line in tracker_lines([job], [status]))
    yield from (f"  {line}" for line in written_lines([job], job.run_id))
    if first.training_perf.exists():
        yield f"  training_perf: {short(first.training_perf)}"
    else:
        yield f"  files: {short(job.run_dir)}"
    if not quiet:
        yield f"  next: {program()} {_next_command(job, status)}"


def study_summary(jobs: Sequence[Job], statuses: Sequence[JobStatus], told: Told | None = None) -> Iterator[str]:
    """Yield the summary of a study. A large one lists only the jobs that need attention."""
    name, listed = study_of(jobs), list(zip(jobs, statuses, strict=True))
    word, told = word_for(jobs), told or Told()
    yield headline(jobs, statuses)
    yield from identical_lines(jobs, statuses)
    yield from (f"  {line}" for line in told.new(study_lines(jobs, word)))
    yield from _warnings(jobs, told)
    unscored = [(job, status) for job, status in listed if NO_SCORES in status.caveats]
    yield from (f"  {line}" for _, status in unscored[:1] for line in caveat_lines(status.caveats))
    yield from (f"  {line}" for line in tracker_lines(jobs, statuses))
    yield from (f"  {line}" for line in (*written_lines(jobs, word), *sharing_lines(jobs)))
    yield from _breakdown(selecting(jobs)[0] or name, word, jobs)
    if lines := search_lines(jobs, statuses):
        yield from lines
        return
    if tuned := tuned_summary(jobs):
        yield from tuned
        listed = [(job, status) for job, status in listed if status.state.exit_code]
    elif len(jobs) > JOBS_LISTED:
        yield from _metric_range(statuses)
        listed = [(job, status) for job, status in listed if status.state.exit_code or marks_text(status)]
    lines = once_each(((cell_name(job), _outcome(job, status)) for job, status in listed), "  ")
    yield from (f"  {line}" for line in lines[:JOBS_LISTED])
    if len(lines) > JOBS_LISTED:
        yield f"  and more: `kuiper status {word}`"
    yield from islice((line for job, status in listed for line in _remedy(job, status)), 1)
    yield f"  files: {short(max(jobs, key=lambda job: job.created).paths.log_path / name)}"
    if failed := [job for job, status in listed if status.state is State.FAILED]:
        command = f"logs {failed[0].run_id} --errors"
    elif any(status.state is not State.SUCCEEDED for status in statuses):
        command = f"resume {word}"
    elif unscored:
        command = _next_command(*unscored[0])
    else:
        command = f"{'report' if all(map(_has_results, jobs)) else 'collect'} {word}"
    yield f"  next: {program()} {command}"


def _outcome(job: Job, status: JobStatus) -> str:
    """Return the state of a job, its marks and the first line of its reason; unless it has failed, with its score."""
    score = "" if status.state.exit_code == FAILED else dated_score_text(status, unit_of(job))
    parts = status.state, score, marks_text(status, unit_of(job)), status.reason.partition("\n")[0]
    return "  ".join(filter(None, parts))


def _breakdown(name: str, word: str, jobs: Sequence[Job]) -> Iterator[str]:
    """Yield the table of a study that goes from zero to more attackers, and the command for its figure."""
    with suppress(KuiperError):  # A search has not ended, or results are not on this machine.
        if studies.read(jobs[0].paths.log_path / name).get("merged"):
            from kuiper.analysis.loading import load_chosen  # SciPy is slow to import.
            from kuiper.analysis.tables import table
            from kuiper.display.fitted_table import scores_text

            runs = load_chosen([name])
            if {run.folder for run in runs} <= {job.run_dir for job in jobs} and (made := table(runs)).worst_over:
                yield f"\n{scores_text(made)}\n"
                yield f"  figure: {program()} plot {word} --x num_byzantine --worst-over attack"


def _remedy(job: Job, status: JobStatus) -> Iterator[str]:
    error = job.paths.process(job.processes[0].name).folder / "error.json"
    if status.state.exit_code == FAILED and (remedy := (read_json(error) or {}).get("remedy")):
        yield f"  -> {' '.join(remedy.splitlines())}"


def _warnings(jobs: Sequence[Job], told: Told) -> list[str]:
    """Return the warnings on the results that are on this machine. Caveats are shown with the states instead."""
    from kuiper.analysis.notes import collect
    from kuiper.analysis.runs import load_runs

    folders = [job.run_dir for job in jobs if _has_results(job) and not incomplete_copy(job.run_dir)]
    try:
        runs = load_runs(folders, without_evaluation=True)
    except KuiperError:  # There are none, or one is damaged, which must not hide the summary.
        return []
    caveats = {label for run in runs for label in run.caveats}
    notes = (note for note in collect(runs, NUMBERS) if note.level == WARNING and note.code not in caveats)
    return [f"  warning: {note}" for note in told.new(notes)]


def _metric_range(statuses: Sequence[JobStatus]) -> Iterator[str]:
    """Yield one line with the lowest and highest final primary metric and attack success of the complete jobs."""
    values: dict[Score, list[float]] = {}
    for status in statuses:
        if status.state is State.SUCCEEDED and status.evaluation and not status.degraded and status.diverged is None:
            for score in (Score.of(status.evaluation), ATTACK_SUCCESS):
                if (value := status.evaluation.get(score.name)) is not None:
                    values.setdefault(score, []).append(value)
    if values:
        yield "  " + "; ".join(
            f"{score.label} from {score.text(min(each))} to {score.text(max(each))}" for score, each in values.items()
        )


def _next_command(job: Job, status: JobStatus) -> str:
    if status.state.exit_code == FAILED:
        return f"logs {job.run_id} --errors"
    lacks_score = status.diverged is not None or not status.evaluation
    if job.kind.prints_scores and status.state is State.SUCCEEDED and lacks_score:
        return f"logs {job.run_id}"
    if status.diverged is not None:
        return f"logs {job.run_id} --grep diverged"
    if status.state is State.STOPPED:
        return f"resume {job.run_id}"
    return f"{'plot' if _has_results(job) else 'collect'} {job.run_id}"


def _has_results(job: Job) -> bool:
    """Tell if the job's results are on this machine."""
    return job.paths.process(job.processes[0].name).training_perf.exists()
