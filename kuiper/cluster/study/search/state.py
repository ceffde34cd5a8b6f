"""The state of a study's search, derived from study.json and the records of its runs. No decision is stored."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from kuiper._base.score import Score
from kuiper._base.score.names import (
    BYTES_TO_TARGET,
    TIME_TO_TARGET,
    VALIDATION,
    best_possible,
    deciding_target,
    label_of,
    lower_is_better,
    named_metric,
)
from kuiper.cluster.files import read_json
from kuiper.cluster.runs import ledger, studies, watch
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State
from kuiper.cluster.study.search.advice import Bounds, bounds_of, edge_warning, gap_warning, tie_warning, time_warning
from kuiper.cluster.study.search.halving import PENDING, Rung, Standing, halve, setbacks
from kuiper.cluster.study.search.race import race
from kuiper.cluster.study.search.records import cost_to_target, evaluation_from, final_scores
from kuiper.errors import HostError, RecordError, SpecError
from kuiper.results.display_names import FILE, DisplayNames, with_samples
from kuiper.results.early_end import is_held, is_paused
from kuiper.results.notes import Note, as_note
from kuiper.results.seeds import DIVERGED, FAILED, LOST, UNREACHED, Outcome, Result, over_seeds
from kuiper.spec.attack_search import is_for_attacker, weakest_attack_warnings
from kuiper.spec.search_plan import methods_of
from kuiper.spec.study import Search

LEARNED = 0.15
"""The fraction of the best gain over the initial model that a method must reach to have learned under an attack."""
_COSTS = {
    TIME_TO_TARGET: Score(TIME_TO_TARGET, "time to the target", " s", lower_is_better=True),
    BYTES_TO_TARGET: Score(BYTES_TO_TARGET, "traffic to the target", " B", lower_is_better=True),
}


class SearchState:
    """The decisions of a search so far, and the runs that it waits for.

    Args:
        jobs, statuses: the newest run of each cell; other jobs are ignored.

    Attributes:
        runs: job and status by cell.
        score: the value that decides: the metric `by`, or the cost of reaching the target if `stop_at` sets one.
        scores: the same by method. It is the metric where no candidate reached the target.
        methods: by name. A method is named by its values, such as "median"; "" if the grid has only one.
        standings: of the methods that have a searched key.

    Raises:
        HostError: the record of a run is needed and its host cannot be reached.
        RecordError: a run lacks the metric.
    """

    def __init__(self, record: studies.StudyRecord, jobs: Sequence[Job], statuses: Sequence[JobStatus]) -> None:
        assert record.search
        self.record, self.search = record, Search(**record.search)
        seen = list(zip(jobs, statuses, strict=True))
        known = {name: (job, status) for job, status in seen for name in (job.job_name, str(job.run_dir))}
        found = {
            cell: known.get(record.reused.get(cell, "")) or known.get(f"{record.name}/{cell}") for cell in record.cells
        }
        length = self.search.length or math.inf  # A reused run may have been trained longer since.
        self.runs = {cell: run for cell, run in found.items() if run and _last_step(run[1]) <= length}
        self._evaluation = next((status.evaluation for _, status in seen if status.evaluation), {})
        name, lower = named_metric(self.search.by) or ("", None)
        primary, self._cost = Score.of(self._evaluation), _COSTS.get(name)
        if self._cost:  # The primary metric decides if no candidate reaches the target.
            name, lower = VALIDATION + primary._per_model().name, None
            name = name if name in self._evaluation else primary.name
        self.score = self._metric = _score(name, lower, primary, any(job.kind.prints_scores for job in jobs))
        self._final_scores: dict[str, dict[str, float]] = {}
        self.scores: dict[str, Score] = {}
        self._targets: dict[str, tuple[Score, float]] = {}
        self.labels = {key: record.axes[key] for key in self.search.space}
        self.methods = methods_of(self.search, record.axes, record.cells)
        self.standings = {name: self._standing(name) for name, method in self.methods.items() if method.tuning}

    def _runs_of(self, method: str) -> Iterator[tuple[Job, JobStatus]]:
        return (self.runs[cell] for cell in self.methods[method].tuning_cells() if cell in self.runs)

    def _standing(self, method: str) -> Standing:
        """Rank the candidates of a method. Runs that end at a target have similar scores, so their speed counts."""
        job = next((job for job, _ in self._runs_of(method)), None)
        by_speed = not (self.search.rungs or self.search.for_attacker)
        if job and by_speed and (target := _target(job, self._metric, Score.of(self._evaluation))):
            self._targets[method], units = target, f"{ledger.unit_of(job)}s"
            cost = self._cost or Score(units, f"{units} to the target", f" {units}", lower_is_better=True)
            standing = self._ranked(method, cost, partial(self._cost_to, cost.name, *target))
            if standing.waiting or standing.chosen is not None:
                self.score = cost
                return standing
        return self._ranked(method, self._metric, self._outcome)

    def _ranked(self, method: str, score: Score, outcome_of: Callable[[str, Rung], Outcome]) -> Standing:
        search, lower, tuning = self.search, score.lower_is_better, self.methods[method].tuning
        self.scores[method] = score

        def by_attack(cells: Sequence[str]) -> dict[str, str]:
            return {self.record.cells[cell].get(search.worst_over or "", cell): cell for cell in cells}

        if search.race:
            runs = [{seed: by_attack(cells) for seed, cells in seeds.items()} for seeds in tuning.values()]
            found = race(runs, lambda cell: outcome_of(cell, None), lower, best_possible(score), search.for_attacker)
        else:
            found = halve([*tuning.values()], search.rungs, search.factor or 1, outcome_of, lower, search.for_attacker)
        indices = list(tuning)
        rankings = [{indices[at]: result for at, result in ranking.items()} for ranking in found.rankings]
        return Standing(rankings, found.waiting, {indices[at]: count for at, count in found.counted.items()})

    @property
    def goal(self) -> tuple[str, str, float] | None:
        """The cost that ranks the candidates, and the metric and value of its target, if all methods share one."""
        targets = {(metric.name, value) for metric, value in self._targets.values()}
        cost = self._cost.name if self._cost else "steps_to_target"
        return (cost, *targets.pop()) if len(targets) == 1 else None

    def missed_target(self, method: str) -> bool:
        """Return True if the metric ranks a method's candidates because none reached the target in every run."""
        return method in self._targets and self.scores[method] is self._metric

    def reported(self, method: str) -> list[str]:
        """Return the cells of a method's winner, or all its cells if it has no searched key; [] without a winner."""
        chosen = self.standings[method].chosen if method in self.standings else 0
        return [] if chosen is None else self.methods[method].cells[chosen]

    def reported_with(self, outcome: Outcome) -> list[str]:
        """Return the reported cells of all methods whose runs have this outcome."""
        return [cell for name in self.methods for cell in self.reported(name) if self._outcome(cell, None) == outcome]

    @property
    def waiting(self) -> dict[str, Rung]:
        """The cells whose scores are needed next, each with the rung that its run must reach."""
        ranking = {cell: rung for standing in self.standings.values() for cell, rung in standing.waiting.items()}
        return ranking | dict.fromkeys(self.reported_with(PENDING))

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
            if job.paths.stopped.exists() and not force:  # `stop` may come between two rungs, or two runs of a race.
                allowed = False
            if status.degraded:
                reasons[cell] = "is degraded"
            elif status.state.final and not allowed:
                reasons[cell] = f"is {status.state}"
        return reasons

    def needed(self) -> dict[str, float]:
        """Return the cells that the search has used or may still use, each with its expected share of a full run.

        Until a method has a winner, the candidate with the most runs left stands in for it.
        """
        shares: dict[str, float] = {}
        for name, method in self.methods.items():
            if name in self.standings and self.standings[name].waiting:
                shares |= dict.fromkeys(min(method.cells.values(), key=lambda cells: len(self._started(cells))), 1.0)
                shares |= dict.fromkeys(method.tuning_cells(), self.search.share(len(method.cells)))
            else:
                shares |= dict.fromkeys([*self._started(method.tuning_cells()), *self.reported(name)], 1.0)
        return shares

    def _started(self, cells: Iterable[str]) -> list[str]:
        return [cell for cell in cells if cell in self.runs and not is_held(self.runs[cell][1].early_end)]

    def require_end(self) -> None:
        """Raise RecordError if the search has not ended."""
        if self.waiting:
            name = self.record.name
            remedy = "submit its spec again" if self.blocked() else f"`kuiper wait {name}` drives it to its end"
            raise RecordError(f"the search of {name} has not ended", remedy)

    def results(self) -> dict[str, tuple[Job, JobStatus] | None]:
        """Return the run of each cell at the chosen values; None in place of a run that was pruned or has not started.

        Of a method that has ended without a winner, only the diverged or failed runs of its first candidate remain.

        Raises:
            RecordError: the search has not ended, and no run at chosen values has.
        """
        runs: dict[str, tuple[Job, JobStatus] | None] = {}
        for name, method in self.methods.items():
            if cells := self.reported(name):
                shown = self._started(cells)
            elif self.standings[name].waiting:
                cells, shown = method.cells[min(method.cells)], []
            else:
                cells = method.cells[next(iter(self.standings[name].rankings[-1]))]
                shown = [cell for cell in cells if self._outcome(cell, None) in (DIVERGED, FAILED)]
            runs |= {cell: self.runs[cell] if cell in shown else None for cell in cells}
        if not any(run[1].state is State.SUCCEEDED for run in runs.values() if run):
            self.require_end()
        return runs

    def title(self, method: str, names: DisplayNames | None = None) -> str:
        """Return the name of a method for display, by default with the `labels` of the study."""
        folders = dict.fromkeys(job.paths.log_path / self.record.name for job, _ in self.runs.values())
        recorded = next(filter(None, (read_json(folder / FILE) for folder in folders)), {})
        names, cells = names or DisplayNames(recorded.get("labels") or {}), self.record.cells
        cell = next(cells[some[0]] for some in self.methods[method].cells.values())
        keys = names.needed(self.search.methods, cell, cells.values())
        return ", ".join(names.value(key, cell[key]) for key in keys) or self.record.name

    def values(self, cells: Sequence[str]) -> dict[str, str]:
        """Return the labels of the searched keys in the cells of one candidate."""
        return {key: text for cell in cells for key, text in self.record.cells[cell].items() if key in self.labels}

    def values_text(self, cells: Sequence[str]) -> str:
        """Return `values` as text, such as `optimizer.lr 0.1, batch_size 8`."""
        return ", ".join(map(" ".join, self.values(cells).items()))

    def tuned_at(self, method: str, names: DisplayNames) -> str:
        """Return the part of the grid that ranks a method's candidates, such as `, at attackers 3`; "" for all."""
        return "".join(
            f", at {names.words(key)} {' and '.join(names.value(key, text) for text in self.tuned_on(method, key))}"
            for key in self.search.tune_on
            if key != "seed" and method in self.standings
        )

    def tuned_on(self, method: str, key: str) -> list[str]:
        """Return the values of an axis at which a method's candidates are ranked."""
        return [*dict.fromkeys(self.record.cells[cell].get(key, "") for cell in self.methods[method].tuning_cells())]

    def warnings(self, methods: Sequence[str] | None = None, names: DisplayNames | None = None) -> list[Note]:
        """Return a sentence for each method, by default of all, without a winner or with a reason to doubt it."""
        lines: list[Note] = []
        for method in self.standings if methods is None else methods:
            standing, candidates, said = self.standings[method], self.methods[method].tuning, list[str]()
            if failed := sum(FAILED in one.lacking for ranking in standing.rankings for one in ranking.values()):
                text = f"{failed} of {len(candidates)} candidates had a failed run and ranked last."
                job = next(run[0] for run in self._runs_of(method) if watch.has_failed(*run))
                said.append(Note("tuning", text, advice=f"See why: `kuiper logs {job.run_id} --errors`."))
            if standing.chosen is not None and method in self._targets:
                if self.missed_target(method):
                    said.append(f"no candidate reached the target in every run, so its {self._metric.label} decided.")
                elif not self._cost:
                    said.append(self._time_warning(method, standing.chosen))
                deciding = self._metric if self.scores[method] is self._metric else self._targets[method][0]
                if not deciding.name.startswith(VALIDATION):
                    text = "the target of stop_at is on the test set, so the results are optimistic."
                    said.append(Note("tuned on test set", text))
            if standing.chosen is not None and not standing.rankings[-1][standing.chosen].won:
                worse, promoted = setbacks(standing, self.score.lower_is_better)
                if 2 * worse >= promoted > 0 and not self.search.for_attacker:
                    text = f"in {worse} of {promoted} promotions the candidate got worse, so pruned ones may be better."
                    said.append(Note("tuning", text, advice="Search with `race: true` in place of halving."))
                if not self.search.for_attacker and self._is_hopeless(method, standing.rankings[-1][standing.chosen]):
                    text = (
                        f"no candidate learns under its worst {self.search.worst_over}, so noise chose the values and "
                        "its other scores may be too low."
                    )
                    said.append(Note("tuning", text, advice="Leave out worst_over to choose values for each."))
                said.append(tie := self._tie_warning(method, standing.chosen))
                for key in () if tie else self.values(self.reported(method)):
                    tried, values = [candidate[key] for candidate in self.search.candidates], self.search.space[key]
                    said.append(edge_warning(key, tried[standing.chosen], tried, values, self._bounds(method, key)))
                    said.append(gap_warning(key, tried[standing.chosen], tried, values))
            elif standing.chosen is None and not standing.waiting:
                results = [result for ranking in standing.rankings for result in ranking.values()]
                reasons = [reason for reason in LOST if any(reason in result.lacking for result in results)]
                said.append(f"no values were chosen, because every candidate has a run marked {' or '.join(reasons)}.")
            for note in (as_note(line, "tuning") for line in said if line):
                lines.append(Note(note.code, f"{self.title(method, names)}: {note.fact}", advice=note.advice))
        cut = sum((status.early_end or {}).get("cause") == "stop_at" for _, status in self.runs.values())
        if cut and not self._targets:
            lines.append(
                Note("tuning", f"stop_at ended {cut} runs, which were ranked by their last score, not by their speed.")
            )
        return lines if self.search.for_attacker else [*lines, *self._attack_warnings()]

    def _bounds(self, method: str, key: str) -> Bounds:
        having = (cell for cell in self.reported(method) if cell in self.runs and key in self.record.cells[cell])
        return bounds_of(key, next((_conf(self.runs[cell][0]) for cell in having), {}))

    def _tie_warning(self, method: str, chosen: int) -> str:
        ranking, cells = self.standings[method].rankings[-1], self.methods[method].cells
        tried = {self.values_text(cells[index]): result for index, result in ranking.items()}
        is_cost = self.scores[method] is not self._metric
        interval = _conf(next(self._runs_of(method))[0]).get("eval_interval") if is_cost else None
        return tie_warning(ranking[chosen], tried, interval)

    def _time_warning(self, method: str, chosen: int) -> str:
        """Return a warning if the candidate with the fewest steps to the target is not the fastest; else ""."""
        time_of, plan = partial(self._cost_to, TIME_TO_TARGET, *self._targets[method]), self.methods[method]
        try:
            times = {
                index: over_seeds({seed: map(time_of, cells) for seed, cells in seeds.items()}, lower_is_better=True)
                for index, seeds in plan.tuning.items()
            }
        except (HostError, RecordError):  # The results do not depend on the records of other candidates.
            return ""
        tried = {self.values_text(plan.cells[index]): result for index, result in times.items()}
        return time_warning(times[chosen], tried, ledger.unit_of(next(self._runs_of(method))[0]))

    def _attack_warnings(self) -> list[Note]:
        name, keys = self._metric.name, self.search.space
        directions = self._metric.lower_is_better, lower_is_better(name, Score.of(self._evaluation))
        lines = weakest_attack_warnings(keys, name, *directions)
        if is_for_attacker(keys, *directions) and any(self._outcome(cell, None) == DIVERGED for cell in self.runs):
            text = "This search is from a release that left out attacks that diverged."
            lines.append(Note("weak attack", text, advice="Submit it again."))
        return lines

    def _is_hopeless(self, method: str, winner: Result) -> bool:
        """Return True if the worst case of a method's winner is hardly better than the initial model."""
        if not self.search.worst_over or self.scores[method] is not self._metric or winner.mean is None:
            return False
        job = next(job for job, status in self._runs_of(method) if status.state is State.SUCCEEDED)
        first = evaluation_from(job, 0)
        if first.get("step") != 0 or (start := first.get(self._metric.name)) is None:
            return False
        sign = -1 if self._metric.lower_is_better else 1
        ends = (self._outcome(cell, None) for cell in self.runs)
        best_gain = max(sign * (end - start) for end in ends if not isinstance(end, str))
        return sign * (winner.mean - start) < LEARNED * best_gain

    def cost(self) -> str:
        """Return a sentence about the steps that the runs have trained for."""
        steps = sum(_last_step(status) for _, status in self.runs.values())
        unit = ledger.unit_of(next(iter(self.runs.values()))[0])
        started = len(self._started(self.runs))
        unpruned = sum(len({*method.tuning_cells(), *self.reported(name)}) for name, method in self.methods.items())
        of_all = f" of {unpruned}" if self.search.race and started <= unpruned else ""
        said = f"{started}{of_all} runs trained for {steps:,} {unit}s"
        if not (self.search.rungs and self.search.length):
            return said
        return f"{said}, {steps / (max(unpruned, started) * self.search.length):.0%} of the {unit}s without pruning"

    def _outcome(self, cell: str, rung: Rung) -> Outcome:
        if cell not in self.runs:
            return PENDING
        job, status = self.runs[cell]
        if not status.state.final or status.degraded:
            return PENDING
        evaluation, complete = status.evaluation or {}, status.state is State.SUCCEEDED
        step, ended_well = evaluation.get("step", 0), complete or is_paused(status.early_end)
        if rung is not None and (step > rung or not ended_well):
            evaluation = evaluation_from(job, rung)
            step = evaluation.get("step", 0)
        reached = rung is not None and step >= rung
        if status.diverged is not None and not (reached and status.diverged > step):
            return DIVERGED
        if not (reached or complete):  # A run that ended on a result keeps its last score at later rungs.
            return FAILED if watch.has_failed(job, status) else PENDING
        if job.kind.prints_scores:  # Its last evaluation need not be of its last round.
            evaluation = self._final_scores[cell] = self._final_scores.get(cell) or final_scores(job)
        if self._metric.name not in evaluation:
            message = f"{job.job_name} has no {self._metric.name} at {'its end' if rung is None else f'step {rung}'}"
            raise RecordError(message, "set study.search.by to a metric that every job records")
        value = evaluation[self._metric.name]
        return DIVERGED if value is None or not math.isfinite(value) else float(value)

    def _cost_to(self, cost: str, metric: Score, target: float, cell: str, rung: Rung = None) -> Outcome:
        if isinstance(outcome := self._outcome(cell, rung), str):
            return outcome
        job, status = self.runs[cell]
        last = status.evaluation or {}
        if cost in _COSTS:
            return cost_to_target(job, last["step"], cost, metric, target)
        value = last.get(metric.name)
        return float(last["step"]) if value is not None and metric.reaches(value, target) else UNREACHED


def _conf(job: Job) -> Mapping[str, Any]:
    try:
        return dict(ledger.config_of(job)["conf"])
    except SpecError:  # Its files were removed.
        return {}


def _target(job: Job, by: Score, primary: Score) -> tuple[Score, float] | None:
    """Return the metric and the value of a job's `stop_at`, if that is a measure of quality and not a budget."""
    if not (target := deciding_target(_conf(job).get("stop_at"), by.name, primary)):
        return None
    return Score(target[0], target[0], lower_is_better=lower_is_better(target[0], primary)), target[1]


def result_text(result: Result, score: Score) -> str:
    """Return a result with its mark, such as `90.00% (1 of 3 diverged)`."""
    if result.mean is None:
        return result.mark
    return score.text(result.mean) + (f" ({result.mark})" if result.mark else "")


def _last_step(status: JobStatus) -> int:
    return int((status.evaluation or {}).get("step", 0))


def _score(name: str, lower: bool | None, primary: Score, is_printed: bool) -> Score:
    """Return the metric that `by` names, with the direction that the spec or else the run gives it."""
    plain = name.removeprefix(VALIDATION)
    primary = primary if name == primary.name else primary._per_model()
    label, unit = (primary.label, primary.unit) if plain == primary.name else (label_of(plain), "")
    label = with_samples(name, label, is_printed) if plain == name else f"validation {label}"
    return Score(name, label, unit, lower_is_better(name, primary) if lower is None else lower)


def record_of(name: str, jobs: Sequence[Job]) -> studies.StudyRecord | None:
    """Return the record of the study that a name stands for, given its jobs; None unless it has a search."""
    own = [job.paths.log_path for job in jobs if job.series == name]
    records = (studies.load(folder / name) for folder in own[:1] or [jobs[0].paths.log_path, *ledger.log_paths()])
    record = next(filter(None, records), None)
    if record is None or not record.search or any(job.smoke for job in jobs):
        return None
    return record if own or str(jobs[0].run_dir) in record.reused.values() else None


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
    return (
        [run[0] for run in SearchState(record, jobs, watch.observe(jobs)).results().values() if run] if record else jobs
    )
