"""Choice of a tuned value, such as the learning rate, for each method."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from operator import itemgetter
from pathlib import Path
from statistics import fmean
from typing import Any

from kuiper._base.score import Score
from kuiper._base.score.names import (
    TIME_TO_TARGET,
    TUNING_COSTS,
    VALIDATION,
    deciding_target,
    has_direction,
    named_metric,
)
from kuiper.analysis.cells import SEED
from kuiper.analysis.entries import Entry, cost_named, entries, score_named
from kuiper.analysis.notes import MethodsNote, unowned_validation
from kuiper.analysis.outcomes import Target, is_counted
from kuiper.analysis.privacy import TUNING_NOT_COVERED
from kuiper.analysis.runs import Run, chosen_among
from kuiper.analysis.study import Cell, Runs, TuningGoal, Untuned, choice_note, criterion, selection_notes
from kuiper.cluster.study.search.advice import bounds_of, edge_warning, tie_warning, time_warning
from kuiper.cluster.study.search.state import LEARNED
from kuiper.errors import UsageError
from kuiper.results.display_names import DisplayNames
from kuiper.results.notes import Note, as_note
from kuiper.results.seeds import Outcome, over_seeds
from kuiper.spec.attack_search import is_attack_key, is_for_attacker, weakest_attack_warnings


@dataclass(frozen=True)
class Choice:
    """Value that was chosen for one method.

    Attributes:
        method: its value on the other axes.
        over: the axis that was tuned.
        chosen: its value.
        by: the score that decided.
        worst_over: the axis along which the worst counted; None without one.
        tried: that score at every value, over the seeds.
        ignored: the values of `worst_over` that did not count, because the method fails there at every value.
        decided: False if no value has a complete seed, so that `chosen` is merely one of them.
        for_attacker: True if an attack was tuned for the worst score, so that divergence wins.
    """

    method: dict[str, str]
    over: str
    chosen: str
    by: Score
    worst_over: str | None
    tried: dict[str, Entry]
    ignored: tuple[str, ...] = ()
    decided: bool = True
    for_attacker: bool = False

    def __str__(self) -> str:
        tried = ", ".join(f"{value}: {self._text(entry)}" for value, entry in self.tried.items())
        name = ", ".join(self.method.values()) or "all runs"
        return f"{name}: {self.over} {self.chosen} ({self.by.label} {tried})"

    def _text(self, entry: Entry) -> str:
        return self.by.text(entry.mean) if entry.mean is not None and entry.may_win else entry.remark


def choose(runs: Runs, tune: Mapping[str, Any] | None = None) -> tuple[Runs, list[Choice]]:
    """Choose a value for each method, and return the runs that have it.

    The best mean over the seeds wins; with `worst_over`, of the worst run of each seed along that axis. Of equal means
    the first value wins. A value with a run that failed or diverged wins only where every value has one. An attack
    under which a method learns at no value does not count. If `stop_at` sets a target, the fewest steps to it win,
    unless `by` is time_to_target or bytes_to_target.
    If an attack is tuned for the worst score, the value with the most diverged seeds wins.

    Args:
        tune: {over, by, worst_over}: the axis to choose on, the score that decides, and the axis along which the
            worst counts; None: the study's own.

    Returns:
        The runs at the chosen values, which are no axis of theirs any more, and the choices. Without anything to tune,
        the same runs and no choice.

    Raises:
        UsageError: there is no such axis or score.
    """
    tune = tune or runs.tune
    if not tune:
        return runs, []
    rule = _Rule.of(runs, tune)
    decisions = [_decide(own, method, rule) for method, own in _by_method(runs, rule)]
    kept, gaps = _at_chosen_values(runs, decisions)
    notes = [*selection_notes(runs), *_explain(runs, kept, decisions, rule)]
    cells = [_without(runs.cell(run), rule.over) for run in kept]
    chosen = Runs(kept, cells, None, gaps, notes, runs.axes).in_grid_of(runs)
    chosen.tuned_per = () if rule.for_attacker else rule.varying_axes(runs)
    chosen.goal = _shared_goal(decisions)
    return chosen, [decision.choice for decision in decisions]


@dataclass(frozen=True)
class _Rule:
    """The `tune` of a study, with its defaults filled in.

    Attributes:
        score: the metric that decides. With a `cost`, it decides only if no value reaches the target.
        cost: time_to_target or bytes_to_target; None if `by` names neither.
        written_lower, known_lower: whether a lower metric is better, by the spec and by the metric; None if not said.
    """

    over: str
    worst_over: str | None
    score: Score
    primary: Score
    cost: str | None
    for_attacker: bool
    written_lower: bool | None
    known_lower: bool | None

    @classmethod
    def of(cls, runs: Runs, tune: Mapping[str, Any]) -> _Rule:
        over, worst_over = tune["over"], tune.get("worst_over")
        for axis in filter(None, (over, worst_over)):
            runs.check_axis(axis)
        name, written_lower, cost = _deciding_metric(runs, tune.get("by"))
        score = score_named(name, runs.score)
        is_known = score.lower_is_better or has_direction(name, runs.score)
        known_lower = score.lower_is_better if is_known else None
        for_attacker = is_for_attacker([over], written_lower, known_lower)
        return cls(
            over=over,
            worst_over=None if for_attacker and is_attack_key(worst_over) else worst_over,
            score=score if written_lower is None else replace(score, lower_is_better=written_lower),
            primary=runs.score,
            cost=cost,
            for_attacker=for_attacker,
            written_lower=written_lower,
            known_lower=known_lower,
        )

    def method_axes(self, runs: Runs) -> list[str]:
        """Return the axes whose values make up a method, which gets a choice of its own."""
        return [axis for axis in runs.axes if axis not in (self.over, self.worst_over, SEED)]

    def varying_axes(self, runs: Runs) -> list[str]:
        """Return the `method_axes` that have several values."""
        return [axis for axis in self.method_axes(runs) if len(runs.axes[axis]) > 1]


@dataclass(frozen=True)
class _Decision:
    """The choice for one method, with the evidence for it.

    Attributes:
        runs: all runs of the method.
        judged: those that counted, without the attacks that the choice ignored.
        target: the target whose cost ranked the values; None if the metric ranked them.
    """

    choice: Choice
    runs: Runs
    judged: Runs
    target: Target | None


def _deciding_metric(runs: Runs, by: Any) -> tuple[str, bool | None, str | None]:
    """Return the metric that `by` names, the direction that it writes, and the cost that it names instead."""
    validation = VALIDATION + runs.score._per_model().name
    name, lower = named_metric(by) or (validation, None)
    if name not in TUNING_COSTS:
        return name, lower, None
    is_validated = all(validation in run.evaluations[-1] for run in runs if run.evaluations)
    return (validation if is_validated else runs.score.name), None, name


def _by_method(runs: Runs, rule: _Rule) -> Iterator[tuple[dict[str, str], Runs]]:
    """Yield the values of each method on the axes, and its runs and gaps."""
    axes = rule.method_axes(runs)

    def values(cell: Cell) -> tuple[str, ...]:
        return tuple(cell.get(axis, "") for axis in axes)

    for method in dict.fromkeys(map(values, [*map(runs.cell, runs), *runs.gaps])):
        own = [run for run in runs if values(runs.cell(run)) == method]
        gaps = [gap for gap in runs.gaps if values(gap) == method]
        yield dict(zip(axes, method, strict=True)), runs.having(own, gaps)


def _decide(runs: Runs, method: dict[str, str], rule: _Rule) -> _Decision:
    """Choose among the runs of one method."""
    over, worst_over = rule.over, rule.worst_over
    by, target = (rule.score, None) if rule.for_attacker else _criterion(runs, rule.score, rule.primary, rule.cost)
    ignored = _hopeless(runs, over, worst_over, rule.score) if worst_over and not rule.for_attacker else ()
    judged = runs.where({worst_over: [*{*runs.axes[worst_over]} - {*ignored}]}) if worst_over else runs
    scores = _entries_by_value(judged, rule, rule.score)
    tried = _entries_by_value(judged, rule, by, target) if target else scores
    if rule.for_attacker:
        chosen, decided = _strongest(runs, over, worst_over, rule.score)
    elif any(entry.count for entry in tried.values()):
        chosen, decided = _best(tried, by)
    else:  # No value reached the target.
        chosen, decided = _best(scores, rule.score)
    choice = Choice(method, over, chosen, by, worst_over, tried, ignored, decided, rule.for_attacker)
    return _Decision(choice, runs, judged, target)


def _entries_by_value(runs: Runs, rule: _Rule, score: Score, target: Target | None = None) -> dict[str, Entry]:
    found = entries(runs, itemgetter(rule.over), score, rule.worst_over, target)
    return {value: found[value] for value in runs.axes[rule.over] if value in found}


def _best(tried: Mapping[str, Entry], by: Score) -> tuple[str, bool]:
    """Return the first of the best values, and whether it has a complete seed."""
    chosen = min(tried, key=lambda value: (not tried[value].may_win, tried[value].result.rank(by.lower_is_better)))
    return chosen, bool(tried[chosen].count)


def _at_chosen_values(runs: Runs, decisions: Sequence[_Decision]) -> tuple[list[Run], list[Cell]]:
    """Return the runs and the gaps at the chosen values.

    Raises:
        UsageError: no run is left.
    """
    kept: dict[Path, Run] = {}
    gaps: list[Cell] = []
    for decision in decisions:
        choice = decision.choice
        best = decision.runs.where({choice.over: choice.chosen})
        gaps += [_without(gap, choice.over) for gap in best.gaps]
        for run in best:
            if is_counted(run) and not choice.decided:  # Its score is that of an arbitrary value.
                gaps.append(Untuned(_without(runs.cell(run), choice.over)))
            else:
                kept[run.folder] = chosen_among(run, 1 if choice.for_attacker else len(choice.tried))
    if not kept:
        over = decisions[0].choice.over
        remedy = f"run the missing jobs, or add {over} to the rows"
        raise UsageError(f"no value of {over} has a complete seed yet", remedy)
    return [kept[run.folder] for run in runs if run.folder in kept], gaps


def _shared_goal(decisions: Sequence[_Decision]) -> TuningGoal | None:
    goals = {TuningGoal(one.choice.by.name, one.target.score.name, one.target.value) for one in decisions if one.target}
    return goals.pop() if len(goals) == 1 else None


def _without(cell: Cell, over: str) -> Cell:
    return {axis: value for axis, value in cell.items() if axis != over}


def _explain(runs: Runs, kept: Sequence[Run], decisions: Sequence[_Decision], rule: _Rule) -> list[Note]:
    """Return the notes on how the values were chosen, and on reasons to doubt the choices."""
    has_candidates = len(runs.axes[rule.over]) > 1
    notes = [*_on_direction(rule)]
    if has_candidates:
        notes += _on_criterion(runs, decisions, rule)
    for decision in decisions:
        notes += _doubts(decision, rule, runs.display_names, rule.varying_axes(runs))
    if has_candidates and rule.score.name.startswith(VALIDATION):
        notes += unowned_validation(kept)
    if has_candidates and any(run.epsilons for run in kept):
        notes.append(TUNING_NOT_COVERED)
    return list(dict.fromkeys(notes))


def _on_direction(rule: _Rule) -> Iterator[Note]:
    name = rule.score.name
    yield from weakest_attack_warnings([rule.over], name, rule.written_lower, rule.known_lower)
    if rule.written_lower is None and rule.known_lower is None:
        yield Note(
            "tuning", f"The highest {name} was chosen.", advice=f"If lower is better, write `by: {{{name}: min}}`."
        )


def _on_criterion(runs: Runs, decisions: Sequence[_Decision], rule: _Rule) -> Iterator[Note]:
    names, axes = runs.display_names, rule.varying_axes(runs)
    untuned = []
    for decision in decisions:
        if len(decision.runs.axes[rule.over]) == 1 and not rule.for_attacker:
            method = decision.choice.method
            untuned.append(", ".join(f"{names.key(axis)} {names.value(axis, method[axis])}" for axis in axes))
    criteria: dict[bool, dict[str, None]] = {}
    for decision in decisions:
        if len(decision.runs):
            metric = decision.target.score if decision.target else rule.score
            by = criterion(decision.choice.by, rule.for_attacker)
            criteria.setdefault(metric.name.startswith(VALIDATION), {})[by] = None
    for on_validation, texts in criteria.items():
        yield choice_note(names, rule.over, " or ".join(texts), axes, on_validation, untuned)


def _strongest(runs: Runs, over: str, worst_over: str | None, score: Score) -> tuple[str, bool]:
    """Return the attacker's best value for one method, and whether it has a seed that is complete or diverged."""
    outcomes: dict[str, dict[Any, list[Outcome]]] = {value: {} for value in runs.axes[over]}
    by_run = entries(runs, lambda cell: (cell[over], cell.get(SEED), cell.get(worst_over or SEED)), score)
    for (value, seed, _), entry in by_run.items():
        lacking = entry.result.lacking
        outcomes[value].setdefault(seed, []).extend([*entry.values.values(), *filter(lacking.get, lacking)])
    results = {value: over_seeds(seeds, score.lower_is_better, True) for value, seeds in outcomes.items()}
    chosen = min(results, key=lambda value: results[value].rank(score.lower_is_better))
    return chosen, bool(results[chosen].values or results[chosen].won)


def _criterion(runs: Runs, score: Score, primary: Score, cost: str | None) -> tuple[Score, Target | None]:
    """Return what ranks the values of one method, and the target if that is a cost.

    Runs that `stop_at` ends all finish just past their target, so their last scores do not tell them apart.
    """
    targets = {deciding_target(run.config["conf"].get("stop_at"), score.name, primary) for run in runs}
    if len(targets) != 1 or not (shared := targets.pop()):
        if cost and any(run.evaluations for run in runs):
            remedy = f"give all values of a method the same `stop_at: {{{score.name}: ...}}`"
            raise UsageError(f"tuning by {cost} needs one target", remedy)
        return score, None
    target = Target(score_named(shared[0], primary), shared[1])
    return cost_named(cost or "steps_to_target", target, runs[0].unit), target


def _hopeless(runs: Runs, over: str, worst_over: str, score: Score) -> tuple[str, ...]:
    """Return the attacks under which one method learns at no value, if it does learn under another.

    Its scores under these are noise, which must not decide the value that its other scores are measured at.
    """
    starts: list[Any] = [run.evaluations[0].get(score.name) for run in runs if run.rounds[:1] == (0,)]
    if not starts or None in starts:
        return ()
    start, sign = fmean(starts), -1 if score.lower_is_better else 1
    gains: dict[str, float] = {}
    for (attack, _), entry in entries(runs, lambda cell: (cell[worst_over], cell[over]), score).items():
        gain = 0.0 if entry.mean is None else sign * (entry.mean - start)
        unknown = entry.missing or entry.stopped or entry.degraded
        gains[attack] = max(gains.get(attack, 0.0), math.inf if unknown and entry.mean is None else gain)
    most = max((gain for gain in gains.values() if math.isfinite(gain)), default=0.0)
    return tuple(attack for attack, gain in gains.items() if gain < LEARNED * most)


def _doubts(decision: _Decision, rule: _Rule, names: DisplayNames, axes: Sequence[str]) -> list[Note]:
    """Return the reasons to doubt one choice, each with its method's values on some axes."""
    choice = decision.choice
    if choice.for_attacker and choice.tried[choice.chosen].diverged:
        return []
    method = ", ".join(names.setting(axis, choice.method[axis]) for axis in axes or choice.method) or "all runs"
    found = [as_note(line, "tuning") for line in _doubt_lines(decision, rule, names) if line]
    return [MethodsNote.of(one.code, [(choice.method, f"{method}: {one.fact}")], advice=one.advice) for one in found]


def _doubt_lines(decision: _Decision, rule: _Rule, names: DisplayNames) -> Iterator[str]:
    choice, over = decision.choice, names.key(rule.over)
    if choice.ignored and (axis := choice.worst_over):
        failing = " or ".join(names.value(axis, value) for value in choice.ignored)
        yield f"tuning ignored {names.key(axis)} {failing}, under which the model did not learn at any {over}."
    if not choice.decided:
        yield f"no {over} was chosen, because none has a complete seed."
        return
    if not choice.tried[choice.chosen].count:
        yield f"no {over} reached the target, so the last {rule.score.label} decided."
    elif decision.target and not rule.cost:
        yield _faster_value(decision, decision.target, rule, names)
    results = {f"{over} {names.value(rule.over, value)}": entry.result for value, entry in choice.tried.items()}
    conf = decision.judged[-1].config["conf"]
    interval = conf.get("eval_interval") if decision.target else None
    if tie := tie_warning(choice.tried[choice.chosen].result, results, interval):
        yield tie
        return
    bounds = bounds_of(rule.over, conf)
    with suppress(ValueError):  # The values are no numbers.
        yield edge_warning(over, float(choice.chosen), [*map(float, choice.tried)], bounds=bounds)


def _faster_value(decision: _Decision, target: Target, rule: _Rule, names: DisplayNames) -> str:
    """Return a warning if another value took less time than the one with the fewest steps; else ""."""
    unit, over = decision.judged[0].unit, rule.over
    times = _entries_by_value(decision.judged, rule, cost_named(TIME_TO_TARGET, target, unit), target)
    rivals = {
        f"{names.key(over)} {names.value(over, value)}": entry.result for value, entry in times.items() if entry.may_win
    }
    return time_warning(times[decision.choice.chosen].result, rivals, unit)
