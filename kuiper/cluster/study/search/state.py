"""The state of a study's search, derived from study.json and the records of its runs. No decision is stored."""

import math
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from kuiper._base.score import Score
from kuiper.cluster.runs import ledger, studies, watch
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.study.search.records import cost_to_target, evaluation_from, final_scores
from kuiper.cluster.study.search.stored import STORED_KEYS, keeps_its_choice, stored_choice
from kuiper.cluster.study.search.tuning import COSTS, Goal, Tuning
from kuiper.errors import RecordError, SpecError
from kuiper.results.choice import PENDING, Candidates, Choice, Rule
from kuiper.results.early_end import is_held, is_paused
from kuiper.results.seeds import DIVERGED, FAILED, UNMEASURED, UNREACHED, Outcome
from kuiper.spec.study import Search


class SearchState(Tuning):
    """The decisions of a search so far, and the runs that it waits for.

    Args:
        jobs, statuses: the newest run of each cell; other jobs are ignored.

    Attributes:
        runs: job and status by cell.

    Raises:
        HostError: the record of a run is needed and its host cannot be reached.
        RecordError: a run lacks the metric.
    """

    def __init__(self, record: studies.StudyRecord, jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> None:
        assert record.search
        self.record, self._search = record, record.search
        plan = Search(**{key: value for key, value in record.search.items() if key not in STORED_KEYS})
        seen = list(zip(jobs, statuses, strict=True))
        known = {name: (job, status) for job, status in seen for name in (job.job_name, str(job.run_dir))}
        found = {
            cell: known.get(record.reused.get(cell, "")) or known.get(f"{record.name}/{cell}") for cell in record.cells
        }
        length = plan.length or math.inf  # A reused run may have been trained longer since.
        self.runs = {cell: run for cell, run in found.items() if run and _last_step(run[1]) <= length}
        self._final_scores: dict[str, dict[str, float]] = {}
        evaluation = next((status.evaluation for _, status in seen if status.evaluation), {})
        unit = ledger.unit_of(jobs[0]) if jobs else "step"
        super().__init__(record.name, plan, record.axes, record.cells, Score.of(evaluation), evaluation, unit)

    def config(self, cell: str) -> Mapping[str, Any]:
        try:
            return ledger.config_of(self.runs[cell][0]) if cell in self.runs else {}
        except SpecError:  # Its files were removed.
            return {}

    def outcome(self, cell: str) -> Outcome:
        if cell not in self.runs:
            return PENDING
        job, status = self.runs[cell]
        if not status.state.final or status.degraded:
            return PENDING
        if status.diverged is not None:
            return DIVERGED
        if status.state is not State.SUCCEEDED:
            return FAILED if watch.has_failed(job, status) else PENDING
        evaluation = status.evaluation or {}
        if job.kind.prints_scores:  # Its last evaluation need not be of its last round.
            evaluation = self._final_scores[cell] = self._final_scores.get(cell) or final_scores(job)
        if self.metric.name not in evaluation:
            if self.plan.space.keys().isdisjoint(self.cells[cell]):  # Nothing is chosen by it.
                return UNMEASURED
            message = f"{job.job_name} has no {self.metric.name} at its end"
            raise RecordError(message, "set study.search.by to a metric that every job records")
        return _finite(evaluation[self.metric.name])

    def first_evaluation(self, cell: str) -> Mapping[str, Any]:
        if self.outcome(cell) in (PENDING, FAILED):
            return {}
        first = evaluation_from(self.runs[cell][0], 0)
        return first if first.get("step") == 0 else {}

    def _cost(self, goal: Goal, cell: str) -> Outcome:
        job, status = self.runs[cell]
        last = status.evaluation or {}
        if goal.cost in COSTS:
            return cost_to_target(job, last["step"], *goal)
        value = last.get(goal.metric.name)
        return float(last["step"]) if value is not None and goal.metric.reaches(value, goal.value) else UNREACHED

    def _has_one_target(self) -> bool:
        return super()._has_one_target() and not self._search.get("rungs")

    def _choose(self, candidates: Candidates, rule: Rule) -> Choice:
        if keeps_its_choice(self._search):
            return stored_choice(self._search, candidates, rule, self._outcome_at)
        return super()._choose(candidates, rule)

    def _outcome_at(self, step: int, cell: str) -> Outcome:
        if cell in self.runs and _last_step(status := self.runs[cell][1]) >= step and not status.degraded:
            evaluation = evaluation_from(self.runs[cell][0], step)
            if evaluation and (status.diverged is None or status.diverged > evaluation["step"]):
                return _finite(evaluation.get(self.metric.name))
        return self.outcome(cell)

    def reported_with(self, outcome: Outcome) -> list[str]:
        """Return the reported cells of all methods whose runs have this outcome."""
        return [cell for name in self.methods for cell in self.reported(name) if self.outcome(cell) == outcome]

    @property
    def waiting(self) -> list[str]:
        """The cells whose scores are needed next."""
        ranking = [cell for choice in self.choices.values() for cell in choice.waiting]
        return [*dict.fromkeys([*ranking, *self.reported_with(PENDING)])]

    def blocked(self, force: bool = False) -> dict[str, str]:
        """Return the awaited cells that the search does not continue by itself, each with the reason.

        Args:
            force: count interrupted runs as able to continue, as a submit or a resume does.
        """
        reasons = {}
        for cell in self.waiting:
            if cell not in self.runs:
                reasons[cell] = "has no run"
                continue
            job, status = self.runs[cell]
            allowed = force or is_paused(status.early_end) or self.record.continued.get(job.run_id) == job.resumes
            if job.paths.stopped.exists() and not force:  # `stop` may come between two runs of a race.
                allowed = False
            if status.degraded:
                reasons[cell] = "is degraded"
            elif status.state.final and not allowed:
                reasons[cell] = f"is {status.state}"
        return reasons

    def needed(self) -> set[str]:
        """Return the cells that the search has used or may still use.

        Until a method has a winner, the candidate with the most runs left stands in for it.
        """
        cells: set[str] = set()
        for name, method in self.methods.items():
            if name in self.choices and self.choices[name].waiting:
                cells.update(method.tuning_cells(), min(method.cells.values(), key=lambda own: len(self._started(own))))
            else:
                cells.update(self._started(method.tuning_cells()), self.reported(name))
        return cells

    def _started(self, cells: Iterable[str]) -> list[str]:
        return [cell for cell in cells if cell in self.runs and not is_held(self.runs[cell][1].early_end)]

    def require_end(self) -> None:
        """Raise RecordError if the search has not ended."""
        if self.waiting:
            remedy = "submit its spec again" if self.blocked() else f"`kuiper wait {self.name}` drives it to its end"
            raise RecordError(f"the search of {self.name} has not ended", remedy)

    def results(self) -> list[tuple[Job, JobStatus]]:
        """Return the runs at the chosen values. Of a method that has ended without any, those that show why.

        Raises:
            RecordError: the search has not ended, and no run at chosen values has.
        """
        cells = []
        for name in self.methods:
            if self.reported(name):
                cells += self._started(self.reported(name))
            elif not self.choices[name].waiting:
                cells += [cell for cell in self.shown(name) if self.outcome(cell) in (DIVERGED, FAILED)]
        if not any(self.runs[cell][1].state is State.SUCCEEDED for cell in cells):
            self.require_end()
        return [self.runs[cell] for cell in cells]

    def spent(self) -> str:
        """Return a sentence about the steps that the runs have trained for."""
        steps = sum(_last_step(status) for _, status in self.runs.values())
        started = len(self._started(self.runs))
        most = sum(len({*method.tuning_cells(), *self.reported(name)}) for name, method in self.methods.items())
        of_all = f" of {most}" if self.plan.race and started <= most else ""
        return f"{started}{of_all} runs trained for {steps:,} {self.unit}s"


def _finite(value: float | None) -> Outcome:
    return DIVERGED if value is None or not math.isfinite(value) else float(value)


def _last_step(status: JobStatus) -> int:
    return int((status.evaluation or {}).get("step", 0))


def study_folders(name: str, jobs: Sequence[Job]) -> list[Path]:
    """Return the folders that may hold the record of a study, whose jobs may all have run under other names."""
    own = [job.paths.log_path for job in jobs if job.series == name]
    return [log_path / name for log_path in own[:1] or [jobs[0].paths.log_path, *ledger.log_paths()]]


def record_of(name: str, jobs: Sequence[Job]) -> studies.StudyRecord | None:
    """Return the record of the study that a name stands for, given its jobs; None unless it has a search."""
    record = next(filter(None, map(studies.load, study_folders(name, jobs))), None)
    if record is None or not record.search or any(job.smoke for job in jobs):
        return None
    is_own = any(job.series == name for job in jobs)
    return record if is_own or str(jobs[0].run_dir) in record.reused.values() else None


def state_of(name: str, jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> SearchState | None:
    """Return the state of the search that a name stands for, given its jobs; None without one."""
    record = record_of(name, jobs)
    return SearchState(record, jobs, statuses) if record else None


def searches_among(jobs: Sequence[Job]) -> dict[str, set[str]]:
    """Return the run ids of each study with a search all of whose jobs are among these, by its name."""
    given = {job.run_id for job in jobs}
    names = [name for name in dict.fromkeys(job.series for job in jobs) if name and record_of(name, jobs)]
    projects = {name: ledger.project_of([job for job in jobs if job.series == name]) for name in names}
    found = {name: {job.run_id for job in ledger.find(name, projects[name])} for name in names}
    return {name: runs for name, runs in found.items() if runs <= given}


def without_pruned(name: str, jobs: list[Job]) -> list[Job]:
    """Return the jobs of a name; of a search, only those at the chosen values."""
    record = record_of(name, jobs)
    return [job for job, _ in SearchState(record, jobs, watch.observe(jobs)).results()] if record else jobs
