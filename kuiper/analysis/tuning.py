"""Choice of a tuned value, such as the learning rate, for each method."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from operator import itemgetter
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
from kuiper.analysis.labels import labels
from kuiper.analysis.notes import MethodsNote, unowned_validation
from kuiper.analysis.outcomes import Target, is_counted
from kuiper.analysis.privacy import TUNING_NOT_COVERED
from kuiper.analysis.runs import Run, chosen_among
from kuiper.analysis.study import Cell, Runs, Untuned, choice_note, compared, criterion, load_reusing, selection_notes
from kuiper.cluster.study.search.advice import bounds_of, edge_warning, time_warning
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
    over, worst_over = tune["over"], tune.get("worst_over")
    for axis in filter(None, (over, worst_over)):
        runs.check_axis(axis)
    name, lower = named_metric(tune.get("by")) or (VALIDATION + runs.score._per_model().name, None)
    cost = name if name in TUNING_COSTS else None
    if cost:  # The primary metric decides if no value reaches the target.
        name, lower = VALIDATION + runs.score._per_model().name, None
        name = name if all(name in run.evaluations[-1] for run in runs if run.evaluations) else runs.score.name
    score = score_named(name, runs.score)
    direction = score.lower_is_better if score.lower_is_better or has_direction(name, runs.score) else None
    for_attacker = is_for_attacker([over], lower, direction)
    worst_over = None if for_attacker and is_attack_key(worst_over) else worst_over
    score = score if lower is None else replace(score, lower_is_better=lower)
    others = [axis for axis in runs.axes if axis not in (over, worst_over, SEED)]

    def method(cell: Cell) -> tuple[str, ...]:
        return tuple(cell.get(axis, "") for axis in others)

    def without(cell: Cell) -> Cell:
        return {axis: value for axis, value in cell.items() if axis != over}

    per = [axis for axis in others if len(runs.axes[axis]) > 1]
    choices, kept, gaps, notes = [], set(), list[Cell](), list[str]()
    remarks: list[str] = []
    notes += [Note("weak attack", line) for line in weakest_attack_warnings([over], name, lower, direction)]
    if lower is None and direction is None:
        notes.append(f"The highest {name} was chosen. If lower is better, write `by: {{{name}: min}}`.")
    names, candidates = runs.display_names, dict[tuple[str, ...], set[str]]()
    for cell in (*map(runs.cell, runs), *runs.gaps):
        candidates.setdefault(method(cell), set()).add(cell[over])
    untuned = [
        ", ".join(f"{names.key(axis)} {names.value(axis, one[others.index(axis)])}" for axis in per)
        for one, some in candidates.items()
        if len(some) == 1 and not for_attacker
    ]
    for one in candidates:
        own = runs.having(
            [run for run in runs if method(runs.cell(run)) == one], [gap for gap in runs.gaps if method(gap) == one]
        )
        by, target = (score, None) if for_attacker else _criterion(own, score, runs.score, cost)
        on_validation = (target.score if target else score).name.startswith(VALIDATION)
        if len(own) and runs.axes[over][1:]:
            notes.append(choice_note(names, over, criterion(by, for_attacker), per, on_validation, untuned))
        ignored = _hopeless(own, over, worst_over, score) if worst_over and not for_attacker else ()
        judged = own.where({worst_over: [*{*own.axes[worst_over]} - {*ignored}]}) if worst_over else own
        scores = entries(judged, itemgetter(over), score, worst_over)
        tried = entries(judged, itemgetter(over), by, worst_over, target)
        tried = {value: tried[value] for value in runs.axes[over] if value in tried}
        ranked = (tried, by) if any(entry.count for entry in tried.values()) else (scores, score)
        chosen = min(tried, key={value: _rank(entry, ranked[1]) for value, entry in ranked[0].items()}.__getitem__)
        decided = bool(ranked[0][chosen].count)
        if for_attacker:
            chosen, decided = _strongest(own, over, worst_over, score)
        values = dict(zip(others, one, strict=True))
        choices.append(Choice(values, over, chosen, by, worst_over, tried, ignored, decided, for_attacker))
        remarks += _remarks(choices[-1], judged, score, None if cost else target, names)
        best = own.where({over: chosen})
        unchosen = [] if decided else [run for run in best if is_counted(run)]  # their scores are of an arbitrary value
        kept |= {run.folder for run in best} - {run.folder for run in unchosen}
        gaps += [*map(without, best.gaps), *(Untuned(without(runs.cell(run))) for run in unchosen)]
    if not kept:
        raise UsageError(
            f"no value of {over} has a complete seed yet", f"run the missing jobs, or add {over} to the rows"
        )
    left = [run for run in runs if run.folder in kept]
    notes += remarks
    if runs.axes[over][1:] and score.name.startswith(VALIDATION):
        notes += unowned_validation(left)
    if runs.axes[over][1:] and any(run.epsilons for run in left):
        notes.append(TUNING_NOT_COVERED)
    cells = [without(runs.cell(run)) for run in left]
    counts = {method(choice.method): 1 if for_attacker else len(choice.tried) for choice in choices}
    left = [chosen_among(run, counts[method(runs.cell(run))]) for run in left]
    notes = [as_note(note, "tuning") for note in dict.fromkeys(notes)]
    found = Runs(left, cells, None, gaps, [*selection_notes(runs), *notes], runs.axes)
    found._tuned_per = () if for_attacker else per
    return found.in_grid_of(runs), choices


def _strongest(runs: Runs, over: str, worst_over: str | None, score: Score) -> tuple[str, bool]:
    """Return the attacker's best value for one method, and whether it has a seed that is complete or diverged."""
    outcomes: dict[str, dict[Any, list[Outcome]]] = {value: {} for value in runs.axes[over]}
    by_run = entries(runs, lambda cell: (cell[over], cell.get(SEED), cell.get(worst_over or SEED)), score)
    for (value, seed, _), entry in by_run.items():
        lacking = entry._result.lacking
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


def load_chosen(names: Sequence[str], include_degraded: bool = False, loaded: Sequence[Run] = ()) -> Runs:
    """Load jobs and studies to compare them; of several, each tuned study at the values chosen for its methods.

    Args:
        loaded: runs that need not be read again.
    """
    if len(names) == 1:
        return load_reusing(names, include_degraded, loaded)
    studies = [load_reusing([name], include_degraded, loaded) for name in names]
    parts = [choose(study)[0] for study in studies]
    tuned = {
        run.folder: keys
        for study, part in zip(studies, parts, strict=True)
        if (keys := study.tuned_keys)
        for run in part
    }
    runs = list({run.folder: run for part in parts for run in part}.values())
    found = compared([
        replace(run, label=label, _included=include_degraded)
        for run, label in zip(runs, labels([run.config for run in runs]), strict=True)
    ], tuned=tuned)  # fmt: skip
    notes = dict.fromkeys(note for part in parts for note in selection_notes(part))
    found._tuned_per = {axis for part in parts for axis in part._tuned_per}
    return found.having(found, notes=list(notes))


def _rank(entry: Entry, by: Score) -> tuple[float, ...]:
    """Return a key that is lowest for the best entry."""
    return not entry.may_win, *entry._result.rank(by.lower_is_better)


def _remarks(choice: Choice, runs: Runs, score: Score, by_steps_to: Target | None, names: DisplayNames) -> list[str]:
    """Return the reasons to doubt a choice among some runs. `score` decides if no value reaches the target."""
    said, over = [], names.key(choice.over)
    if choice.for_attacker and choice.tried[choice.chosen].diverged:
        return []
    if choice.ignored and (axis := choice.worst_over):
        failing = " or ".join(names.value(axis, each) for each in choice.ignored)
        said.append(f"tuning ignored {names.key(axis)} {failing}, under which the model did not learn at any {over}.")
    if not choice.decided:
        said.append(f"no {over} was chosen, because none has a complete seed.")
    elif not choice.tried[choice.chosen].count:
        said.append(f"no {over} reached the target, so the last {score.label} decided.")
    elif by_steps_to:
        time = cost_named(TIME_TO_TARGET, by_steps_to, runs[0].unit)
        times = entries(runs, itemgetter(choice.over), time, choice.worst_over, by_steps_to)
        able = {f"{over} {names.value(choice.over, value)}": one._result for value, one in times.items() if one.may_win}
        said.append(time_warning(times[choice.chosen]._result, able, runs[0].unit))
    if choice.decided:
        bounds = bounds_of(choice.over, runs[-1].config["conf"])
        with suppress(ValueError):  # the values are no numbers
            said.append(edge_warning(over, float(choice.chosen), [*map(float, choice.tried)], bounds=bounds))
    method = ", ".join(names.setting(*each) for each in choice.method.items()) or "all runs"
    return [
        MethodsNote.of(as_note(line, "tuning").code, [(choice.method, f"{method}: {line}")]) for line in said if line
    ]
