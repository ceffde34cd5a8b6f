"""The state of a study's search, derived from study.json and the records of its runs. No decision is stored."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import Any

from kuiper._base.score import Score
from kuiper._base.score.names import VALIDATION, best_possible, deciding_target, label_of, lower_is_better, named_metric
from kuiper.cluster.files import read_json
from kuiper.cluster.runs import ledger, studies, watch
from kuiper.cluster.runs.ledger import Job
from kuiper.cluster.runs.states import JobStatus, State, parse_events
from kuiper.cluster.study.search.halving import PENDING, Rung, Standing, halve, setbacks
from kuiper.cluster.study.search.race import race
from kuiper.errors import RecordError, SpecError
from kuiper.results.display_names import FILE, DisplayNames
from kuiper.results.early_end import is_held, is_paused
from kuiper.results.notes import Note, as_note
from kuiper.results.seeds import DIVERGED, FAILED, LOST, UNREACHED, Outcome, Result
from kuiper.spec.attack_search import is_for_attacker, weakest_attack_warnings
from kuiper.spec.search_plan import methods_of
from kuiper.spec.study import Search, short_values

EDGE = 0.1
"""The fraction of a range, at each end, that counts as its edge."""
WIDE_RATIO, WIDE_SHARE = 4.0, 1 / 3
"""A gap between two candidates is wide above this ratio in a logarithmic range, and above this share of any other."""
LEARNED = 0.15
"""The fraction of the best gain over the initial model that a method must reach to have learned under an attack."""


class SearchState:
    """The decisions of a search so far, and the runs that it waits for.

    Args:
        jobs, statuses: the newest run of each cell; other jobs are ignored.

    Attributes:
        runs: job and status by cell.
        score: the value that decides: the metric `by`, or the steps to the target if `stop_at` sets one.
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
        self.score = self._metric = _score(self.search.by, self._evaluation)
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
            cost = Score(units, f"{units} to the target", f" {units}", lower_is_better=True)
            standing = self._ranked(method, cost, partial(self._steps_to, *target))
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

    def results(self) -> dict[str, tuple[Job, JobStatus] | None]:
        """Return the run of each cell at the chosen values; None in place of a run that was pruned.

        Of a method without a winner, only the diverged or failed runs of its first candidate remain.

        Raises:
            RecordError: the search has not ended.
        """
        if self.waiting:
            name = self.record.name
            remedy = "submit its spec again" if self.blocked() else f"`kuiper wait {name}` drives it to its end"
            raise RecordError(f"the search of {name} has not ended, so it has no results yet", remedy)
        runs: dict[str, tuple[Job, JobStatus] | None] = {}
        for name, method in self.methods.items():
            reported = self.reported(name)
            for cell in reported or method.cells[next(iter(self.standings[name].rankings[-1]))]:
                runs[cell] = self.runs[cell] if reported or self._outcome(cell, None) in (DIVERGED, FAILED) else None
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

    def tuned_on(self, method: str, key: str) -> list[str]:
        """Return the values of an axis at which a method's candidates are ranked."""
        return [*dict.fromkeys(self.record.cells[cell].get(key, "") for cell in self.methods[method].tuning_cells())]

    def warnings(self, methods: Sequence[str] | None = None) -> list[Note]:
        """Return a sentence for each method, by default of all, without a winner or with a reason to doubt it."""
        lines: list[Note] = []
        for method in self.standings if methods is None else methods:
            standing, candidates, said = self.standings[method], self.methods[method].tuning, []
            for key, wanted in self.search.tune_on.items():
                if (used := self.tuned_on(method, key))[0] not in wanted:
                    said.append(f"tuned on {key} {', '.join(used)}, because it has no job with {' or '.join(wanted)}.")
            if failed := sum(FAILED in one.lacking for ranking in standing.rankings for one in ranking.values()):
                said.append(f"{failed} of {len(candidates)} candidates had a failed run and ranked last.")
                job = next(run[0] for run in self._runs_of(method) if watch.has_failed(*run))
                said[-1] += f" See why: `kuiper logs {job.run_id} --errors`."
            if standing.chosen is not None and method in self._targets:
                if self.scores[method] is self._metric:
                    said.append(f"no candidate reached the target in every run, so its {self._metric.label} decided.")
                elif not self._targets[method][0].name.startswith(VALIDATION):
                    text = "the target of stop_at is on the test set, so the results are optimistic."
                    said.append(Note("tuned on test set", text))
            if standing.chosen is not None and not standing.rankings[-1][standing.chosen].won:
                worse, promoted = setbacks(standing, self.score.lower_is_better)
                if 2 * worse >= promoted > 0 and not self.search.for_attacker:
                    said.append(
                        f"in {worse} of {promoted} promotions the candidate got worse, so pruned ones may be better. "
                        "Search with `race: true` in place of halving."
                    )
                if not self.search.for_attacker and self._is_hopeless(method, standing.rankings[-1][standing.chosen]):
                    said.append(
                        f"no candidate learns under its worst {self.search.worst_over}, so noise chose the values and "
                        "its other scores may be too low. Leave out worst_over to choose values for each."
                    )
                for key in self.values(self.reported(method)):
                    tried, values = [candidate[key] for candidate in self.search.candidates], self.search.space[key]
                    said.append(edge_warning(key, tried[standing.chosen], tried, values))
                    said.append(gap_warning(key, tried[standing.chosen], tried, values))
            elif standing.chosen is None and not standing.waiting:
                results = [result for ranking in standing.rankings for result in ranking.values()]
                reasons = [reason for reason in LOST if any(reason in result.lacking for result in results)]
                said.append(f"no values were chosen, because every candidate has a run marked {' or '.join(reasons)}.")
            lines += [Note(as_note(line, "tuning").code, f"{self.title(method)}: {line}") for line in said if line]
        cut = sum((status.early_end or {}).get("cause") == "stop_at" for _, status in self.runs.values())
        if cut and not self._targets:
            lines.append(
                Note("tuning", f"stop_at ended {cut} runs, which were ranked by their last score, not by their speed.")
            )
        return lines if self.search.for_attacker else [*lines, *self._attack_warnings()]

    def _attack_warnings(self) -> list[Note]:
        name, keys = self._metric.name, self.search.space
        directions = self._metric.lower_is_better, lower_is_better(name, Score.of(self._evaluation))
        lines = weakest_attack_warnings(keys, name, *directions)
        if is_for_attacker(keys, *directions) and any(self._outcome(cell, None) == DIVERGED for cell in self.runs):
            lines.append("This search is from a release that left out attacks that diverged. Submit it again.")
        return [Note("weak attack", line) for line in lines]

    def _is_hopeless(self, method: str, winner: Result) -> bool:
        """Return True if the worst case of a method's winner is hardly better than the initial model."""
        if not self.search.worst_over or self.scores[method] is not self._metric or winner.mean is None:
            return False
        job = next(job for job, status in self._runs_of(method) if status.state is State.SUCCEEDED)
        first = _evaluation_from(job, 0)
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
        started = sum(not is_held(status.early_end) for _, status in self.runs.values())
        of_all = f" of {len(self.record.cells)}" if self.search.race or self.search.tune_on else ""
        said = f"{started}{of_all} runs trained for {steps:,} {unit}s"
        if not (self.search.rungs and self.search.length):
            return said
        return f"{said}, {steps / (len(self.record.cells) * self.search.length):.0%} of the {unit}s without pruning"

    def _outcome(self, cell: str, rung: Rung) -> Outcome:
        if cell not in self.runs:
            return PENDING
        job, status = self.runs[cell]
        if not status.state.final or status.degraded:
            return PENDING
        evaluation, complete = status.evaluation or {}, status.state is State.SUCCEEDED
        step, ended_well = evaluation.get("step", 0), complete or is_paused(status.early_end)
        if rung is not None and (step > rung or not ended_well):
            evaluation = _evaluation_from(job, rung)
            step = evaluation.get("step", 0)
        reached = rung is not None and step >= rung
        if status.diverged is not None and not (reached and status.diverged > step):
            return DIVERGED
        if not (reached or complete):  # A run that ended on a result keeps its last score at later rungs.
            return FAILED if watch.has_failed(job, status) else PENDING
        if self._metric.name not in evaluation:
            message = f"{job.job_name} has no {self._metric.name} at {'its end' if rung is None else f'step {rung}'}"
            raise RecordError(message, "set study.search.by to a metric that every job records")
        value = evaluation[self._metric.name]
        return DIVERGED if value is None or not math.isfinite(value) else float(value)

    def _steps_to(self, metric: Score, target: float, cell: str, rung: Rung) -> Outcome:
        if isinstance(outcome := self._outcome(cell, rung), str):
            return outcome
        last = self.runs[cell][1].evaluation or {}
        value = last.get(metric.name)
        return float(last["step"]) if value is not None and metric.reaches(value, target) else UNREACHED


def _target(job: Job, by: Score, primary: Score) -> tuple[Score, float] | None:
    """Return the metric and the value of a job's `stop_at`, if that is a measure of quality and not a budget."""
    try:
        stop_at = ledger.config_of(job)["conf"].get("stop_at") or {}
    except SpecError:  # Its files were removed.
        return None
    if not (target := deciding_target(stop_at, by.name, primary)):
        return None
    return Score(target[0], target[0], lower_is_better=lower_is_better(target[0], primary)), target[1]


def result_text(result: Result, score: Score) -> str:
    """Return a result with its mark, such as `90.00% (1 of 3 diverged)`."""
    if result.mean is None:
        return result.mark
    return score.text(result.mean) + (f" ({result.mark})" if result.mark else "")


def _last_step(status: JobStatus) -> int:
    return int((status.evaluation or {}).get("step", 0))


def _evaluation_from(job: Job, step: int) -> dict[str, Any]:
    """Read a run's first evaluation from a step on, here or else on its host; {} if there is none.

    It is later than that step only if the algorithm cannot evaluate at every step, as DiLoCo.
    """
    first = job.processes[0]

    def among(content: bytes) -> dict[str, Any]:
        lines = [line for line in content.decode(errors="replace").splitlines() if '"evaluation"' in line]
        events = parse_events("\n".join(lines))
        return next((each for each in events if each["event"] == "evaluation" and each["step"] >= step), {})

    here = job.paths.process(first.name).metrics
    if found := among(here.read_bytes() if here.exists() else b""):
        return found
    host, there = job.host(first), job.at(first).metrics
    return among(host.get(there)) if host.exists(there) else {}


def _score(by: Any, evaluation: Mapping[str, Any]) -> Score:
    """Return the metric that `by` names, with the direction that the spec or else the run gives it."""
    name, lower = named_metric(by) or ("", None)
    primary, plain = Score.of(evaluation), name.removeprefix(VALIDATION)
    label, unit = (primary.label, primary.unit) if plain == primary.name else (label_of(plain), "")
    return Score(name, f"validation {label}", unit, lower_is_better(name, primary) if lower is None else lower)


def edge_warning(key: str, value: Any, tried: Sequence[Any], declared: Any = None) -> str:
    """Return a warning if a chosen number is the lowest or highest one tried, or near an end of its range; else "".

    Args:
        declared: the range in `search.space`.
    """
    if len(set(map(str, tried))) < 2 or not all(type(each) in (int, float) for each in tried):
        return ""
    low, high, of, margin = min(tried), max(tried), "the values tried", 0.0
    along: Callable[[float], float] = float
    if isinstance(declared, dict):
        [(scale, ends)] = declared.items()
        along = math.log if scale == "log" else float
        width = EDGE * (along(ends[1]) - along(ends[0]))
        if any(abs(along(value) - along(end)) <= width for end in ends):
            (low, high), of, margin = ends, "its range", width
    lowest, highest = along(value) <= along(low) + margin, along(value) >= along(high) - margin
    if not (lowest or highest):
        return ""
    chosen, first, last = (short_values([each])[0] for each in (value, low, high))
    side, beyond = ("lower", "smaller") if lowest else ("upper", "larger")
    text = f"{key} {chosen} is at the {side} edge of {of} ({first} to {last}); a {beyond} value may be better."
    return Note("tuning range", text)


def gap_warning(key: str, value: Any, tried: Sequence[Any], declared: Any) -> str:
    """Return a warning if the next candidate on either side of a chosen number is far from it; else "".

    Args:
        declared: the range in `search.space`. A list has no gaps.
    """
    if not isinstance(declared, dict):
        return ""
    [(scale, (start, end))] = declared.items()
    widest = max(WIDE_SHARE * (end - start), 1 if scale == "int" else 0)
    gaps = [
        " and ".join(short_values([low, high]))
        for low, high in pairwise(sorted(set(tried)))
        if value in (low, high) and (high / low > WIDE_RATIO if scale == "log" else high - low > widest)
    ]
    if not gaps:
        return ""
    return Note(
        "tuning range",
        f"{key} {short_values([value])[0]} has a wide gap beside it: nothing was tried between "
        f"{', or between '.join(gaps)}. Raise trials or narrow the range.",
    )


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
