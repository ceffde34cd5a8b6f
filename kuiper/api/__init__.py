"""Jobs from Python: check, submit, simulate and load them, in a script or a notebook."""

import time
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.analysis.figure import plot
from kuiper.analysis.loading import load
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import table
from kuiper.cluster.files import names_locked
from kuiper.cluster.paths import absolute
from kuiper.cluster.runs.ledger import Job, find
from kuiper.cluster.runs.project import Project
from kuiper.cluster.runs.studies import of_spec
from kuiper.cluster.runs.submits import record_submit
from kuiper.cluster.runs.watch import observe
from kuiper.display.output import note
from kuiper.errors import JobFailed, NotEnded
from kuiper.results.notes import Note
from kuiper.results.wandb_trial import Trial

if TYPE_CHECKING:
    from kuiper.cluster.watch.watcher import Watcher
    from kuiper.spec.job import Spec as ReadSpec

__all__ = ["Submitted", "check", "fork", "load", "plot", "simulate", "submit", "table"]

Spec = str | Path | Mapping[str, Any]
"""Path of a conf.yml, or its content. Modules of your own then lie in the working directory."""
REFRESH = 0.5


class Submitted:
    """Jobs that were started. They go on without this process.

    Attributes:
        name: of the job or study, as `kuiper status` takes it.
        run_ids: of its jobs.
        run_dirs: their run directories.
    """

    def __init__(self, name: str, jobs: Sequence[Job], _spec: ReadSpec | None = None) -> None:
        self.name, self._jobs, self._spec = name, list(jobs), _spec
        self.run_ids = [job.run_id for job in jobs]
        self.run_dirs = [job.run_dir for job in jobs]

    def __repr__(self) -> str:
        return f"<{self.name}: {len(self.run_ids)} run{'' if len(self.run_ids) == 1 else 's'}>"

    def states(self) -> dict[str, str]:
        """Return the state of each run: QUEUED, RUNNING, SUCCEEDED, FAILED, ... by run id."""
        return {run_id: status.state.value for run_id, status in zip(self.run_ids, observe(self._jobs), strict=True)}

    def wait(self, timeout: float | None = None) -> Runs:
        """Wait until all have ended, and load them.

        Args:
            timeout: seconds; None: without end.

        Raises:
            NotEnded: some are not over after that time.
            JobFailed: none of them has succeeded.
        """
        with self._as_trial():
            return self._wait(timeout)

    def _as_trial(self) -> AbstractContextManager[None]:
        if not (self._spec and (trial := Trial.current())):
            return nullcontext()
        from kuiper.api.sweep import as_trial

        return as_trial(self._spec, self._jobs, trial)

    def _wait(self, timeout: float | None) -> Runs:
        watcher, deadline = self._watcher(), None if timeout is None else time.monotonic() + timeout
        while (waiting := [status for status in watcher.refresh() if not status.settled]) or watcher.busy:
            left = sum(not status.state.final for status in waiting)
            if watcher.is_recovering:
                left = sum(status.state.value != "SUCCEEDED" for status in watcher.statuses)
            if left and deadline is not None and time.monotonic() > deadline:
                raise NotEnded(f"{left} of {len(self._jobs)} runs of {self.name} have not ended", "wait longer")
            time.sleep(REFRESH)
        return self._results()

    def stop(self) -> None:
        """Stop all that have not ended; returns once no process is left.

        Raises:
            PartlyDone: a host could not be reached, or a process survived.
        """
        from kuiper.cluster.runs.stop import stop_all

        with names_locked({job.lock for job in self._jobs}):  # no waiting job is moved meanwhile
            stop_all(self._jobs)

    def _watcher(self) -> Watcher:
        from kuiper.cluster.watch.watcher import Watcher

        return Watcher(self._jobs, tell=note)

    def _follow(self) -> Runs:
        """Show the jobs until they have ended; an interrupt stops all."""
        from kuiper.display import cells, follow, notebook, output

        display = output.console(stderr=True)
        try:
            if len(self._jobs) > 1:
                (notebook.watch if display.is_jupyter else cells.watch)(self._watcher(), display)
            else:
                [job] = self._jobs
                follow.follow(job, notebook.Line(job.job_name) if display.is_jupyter else follow.view(quiet=False))
        except KeyboardInterrupt:
            self.stop()
            raise
        return self._results()

    def _results(self) -> Runs:
        statuses = observe(self._jobs)
        if not any(status.state.value == "SUCCEEDED" for status in statuses):
            reason = next(filter(None, (status.reason for status in statuses)), statuses[0].state.value)
            raise JobFailed(f"{self.name}: {reason}", f"see why: `kuiper logs {self.run_ids[0]} --errors`")
        return load(self.name)


def _warn(line: str | Note, host: str = "") -> None:
    """Print a line of progress if it is a warning or a note."""

    if str(line).startswith(("warning", "note")):
        note(line)


def _read(spec: Spec, simulate: bool) -> ReadSpec:
    from kuiper.config.load import load as read

    whole = read(spec, simulate=simulate)
    for line in whole.notes:
        _warn(line)
    return whole


def check(spec: Spec, simulate: bool = False) -> list[dict[str, Any]]:
    """Check a spec, and start nothing.

    Args:
        simulate: check it as a simulation, which needs no hosts.

    Returns:
        The resolved configuration of each of its jobs, as their config.yaml will have it.

    Raises:
        InvalidSpec: with every problem in `problems`: its location, key, message and remedy.
    """
    from kuiper.cluster.prepare.compose import composed
    from kuiper.cluster.prepare.preflight import check_ports

    configs = [config for _, config in composed(_read(spec, simulate), simulate, _warn)]
    check_ports(configs[0], len(configs))
    return configs


def submit(spec: Spec, simulate: bool = False) -> Submitted:
    """Start the jobs of a spec, and return once they run or are queued.

    Of a study, jobs that have succeeded with the same settings and code are not run again, and interrupted ones
    continue from their checkpoints.

    Args:
        simulate: run each as a simulation on this machine.

    Raises:
        InvalidSpec: the spec is wrong; nothing was started.
        ConflictError: a job of that name is running.
        HostError, JobFailed: a process did not start; those that had started are stopped.
    """
    from kuiper.cluster.prepare.compose import composed
    from kuiper.cluster.prepare.run_dirs import record_study
    from kuiper.cluster.runs.start import cancelled_by_signals
    from kuiper.cluster.study import reuse
    from kuiper.cluster.study.rest import submit_rest
    from kuiper.cluster.study.search.submit import submit_search
    from kuiper.cluster.study.wandb_group import record_missing_runs
    from kuiper.cluster.watch.background import start_watcher
    from kuiper.cluster.watch.trial_guard import await_cancelled, guarded
    from kuiper.display.dashboards import missing_run_lines

    whole, trial = _read(spec, simulate), Trial.current()
    simulate = whole.mode == "simulate"
    await_cancelled(whole, trial)
    with guarded(whole, trial), cancelled_by_signals():
        if whole.study is None and not reuse.has_edited_scores(whole):
            jobs = submit_rest(whole, (), {}, _warn)
        elif whole.study and whole.study.search:
            jobs = submit_search(whole, _warn)
        else:
            found = reuse.search(composed(whole, simulate))
            reuse.apply_new_scores(found)
            left, reused = reuse.remaining(whole, found)
            if left is not None:
                submit_rest(left, found, reused, _warn)
            elif study := of_spec(whole, reused):
                record_study(study, absolute(whole.log_path))
            jobs = find(whole.job_name, Project.of_spec(whole))
    start_watcher(jobs)
    record_submit(whole, jobs)
    if folder := record_missing_runs(whole):
        for line in missing_run_lines(folder):
            _warn(f"note: {line}")
    return Submitted(whole.job_name, jobs, whole)


def fork(job: str, overrides: Sequence[str] = (), from_step: int | None = None, simulate: bool = False) -> Submitted:
    """Start a new run from a checkpoint of a job, with changed settings.

    Args:
        job: the name or run id of the parent.
        overrides: "key=value", as for `-o`.
        from_step: of the checkpoint; None for the latest.

    Raises:
        SpecError: the changes are invalid; nothing was started.
        ConflictError: the parent has no such checkpoint, or a job of the fork's name is running.
    """
    from kuiper.cluster.restart.fork import fork as fork_job
    from kuiper.cluster.runs.start import cancelled_by_signals
    from kuiper.cluster.watch.background import start_watcher

    with cancelled_by_signals():
        jobs = fork_job(find(job), overrides, from_step, simulate)
    start_watcher(jobs)
    return Submitted(jobs[0].job_name, jobs)


def simulate(spec: Spec, in_process: bool = False) -> Runs:
    """Run the jobs of a spec as simulations on this machine, each in a process of its own, and show their progress.

    An interrupt stops them.

    Args:
        in_process: run a single job in the calling thread, on your original files, so that debuggers and profilers
            work. An exception in the job is recorded and then raised here.

    Raises:
        InvalidSpec: the spec is wrong; nothing was started.
        UsageError: `in_process` is set, and the spec has a study or a list of seeds.
        JobFailed: none of them has succeeded.
    """
    if not in_process:
        submitted = submit(spec, simulate=True)
        with submitted._as_trial():
            return submitted._follow()
    from kuiper.api.in_process.job import run, stage

    whole = _read(spec, simulate=True)
    job = stage(whole, _warn)
    record_submit(whole, [job])
    run(job, whole.path.parent)
    return Submitted(whole.job_name, [job])._results()
