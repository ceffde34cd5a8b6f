"""Watch jobs as a trial of `wandb agent`: stop them if the trial is pruned, and report the mean over their seeds."""

import fcntl
import math
import os
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kuiper._base.score import Score
from kuiper.cluster.credentials import forbidding_mode
from kuiper.cluster.files import names_locked
from kuiper.cluster.runs.ledger import Job, config_of, find
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.states import State
from kuiper.cluster.runs.stop import stop_all
from kuiper.cluster.runs.watch import observe
from kuiper.cluster.watch.trial_guard import guarded
from kuiper.display.output import note
from kuiper.errors import KuiperError
from kuiper.record.trackers.seed_mean import SeedMean
from kuiper.results.wandb_trial import Trial, trial_of

if TYPE_CHECKING:
    from kuiper.spec.job import Spec

_POLL_SECONDS = 1.0
_NO_SCORE = "warning: kuiper gives this trial of the sweep no score: "


def with_free_name(spec: Spec, trial: Trial) -> Spec:
    """Reserve the job's name until this process ends. If another agent's trial has it, append this trial's id."""
    lock = os.open(trial.file.parents[1] / f"kuiper-{spec.job_name}.lock", os.O_CREAT | os.O_WRONLY, 0o666)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return replace(spec, job_name=f"{spec.job_name}-{trial.run_id}")
    return spec


@contextmanager
def as_trial(spec: Spec, jobs: Sequence[Job], trial: Trial) -> Iterator[None]:
    """Act for a trial while a `with` block watches its jobs."""
    jobs = find(spec.job_name, Project.of_spec(spec)) if spec.study else jobs  # with the reused ones
    with guarded(spec, trial, jobs), ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, signal.SIGINT):  # pruning, and the Stop button of the trial's run
                stack.callback(signal.signal, number, signal.signal(number, _end_trial) or signal.SIG_DFL)
        try:
            if reason := _obstacle(spec, jobs, trial):
                note(_NO_SCORE + reason)
            elif trial_of(config_of(jobs[0])).get("id") != trial.run_id:
                stack.enter_context(_in_thread(lambda ended: _report(jobs, trial, ended)))
            yield
        except KuiperError:  # such as the timeout of `wait`
            raise
        except BaseException:  # `wandb.agent(function=...)` prunes by raising a plain Exception in this thread.
            with names_locked({job.lock for job in jobs}):
                stop_all(jobs)
            note(f"{spec.job_name} is stopped, because its trial has ended")
            raise


def _end_trial(*_: object) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):  # wandb may send both
        signal.signal(number, lambda *_: None)
    raise SystemExit(0)  # The agent gives up after a few other exit codes.


def _obstacle(spec: Spec, jobs: Sequence[Job], trial: Trial) -> str:
    """Return why the trial cannot get a score; "" if it can."""
    from kuiper.config.compose import compose

    config = compose(spec.each()[0])  # A reused job may have had another tracker.
    if "wandb" not in config["conf"]["tracker"]:
        return "the spec lacks `tracker: wandb`"
    if forbidding_mode(spec.path.parent) or config["job"].get("wandb", {}).get("mode") == "offline":
        return "wandb is offline; run `wandb online`, and remove `mode: offline` from the spec"
    cells, axes = (spec.study.cells, spec.study.keys) if spec.study else ((), [])
    if varied := [key for key in axes if key != "seed" and len({cell.labels.get(key) for cell in cells}) > 1]:
        return f"its jobs differ in {', '.join(varied)}, and not only in the seed; let the sweep set these keys"
    if not trial.claim(jobs[0].run_id):
        return "it keeps that of its first submit; for a mean, submit once with a list of seeds"
    return ""


@contextmanager
def _in_thread(report: Callable[[threading.Event], None]) -> Iterator[None]:
    """Run a function beside a block, tell it when the block has ended, and wait for it."""

    def report_safely() -> None:
        try:
            report(ended)
        except Exception as error:  # of any kind that wandb raises
            note(f"{_NO_SCORE}{type(error).__name__}: {error}")

    ended, thread = threading.Event(), threading.Thread(target=report_safely, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _report(jobs: Sequence[Job], trial: Trial, ended: threading.Event) -> None:
    """Log the mean curve, by which the sweep prunes, and at the end the mean summary."""
    os.environ.setdefault("WANDB_ERROR_REPORTING", "false")
    from kuiper.record.trackers.wandb import start_trial

    mean = SeedMean([(job.paths.process(job.processes[0].name).folder, config_of(job)) for job in jobs])
    scripts_run, is_last = trial.scripts_run(), False
    run = scripts_run or start_trial()
    note(f"wandb trial: {run.url}")
    logged: dict[str, Any] = {}
    while not is_last:
        is_last = ended.wait(_POLL_SECONDS)
        for step, values in mean.new():
            logged |= values
            if not scripts_run:  # The script counts the steps of its run.
                run.log({"step": step, **values}, step=step, commit=True)
    statuses = observe(jobs)
    seen = zip(jobs, statuses, strict=True)
    failed = [job for job, status in seen if status.state in (State.FAILED, State.LOST) or status.diverged is not None]
    if failed:
        note(f"{_NO_SCORE}{failed[0].job_name} has failed or diverged")
        run.summary.update(dict.fromkeys(logged, math.nan))
        if any(status.diverged is not None for status in statuses):
            run.tags = (*(run.tags or ()), "diverged")
    else:
        have_ended = all(status.state is State.SUCCEEDED for status in statuses)
        run.summary.update(mean.summary(Score.of(statuses[0].evaluation or {}), have_ended))
    if not scripts_run:
        run.finish(exit_code=int(bool(failed)))
