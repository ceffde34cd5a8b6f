"""The runs of a study at the values that `tune` or `search` chooses."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from kuiper._base.score.names import has_direction, lower_is_better, named_metric
from kuiper.analysis.cells import SEED
from kuiper.analysis.entries import axis_of, require_score
from kuiper.analysis.notes import unowned_validation
from kuiper.analysis.outcomes import Target, is_counted, outcome
from kuiper.analysis.privacy import TUNING_NOT_COVERED
from kuiper.analysis.study import Cell, Runs, Untuned, selection_notes
from kuiper.analysis.tuning_notes import is_validated, tuning_notes
from kuiper.cluster.study.search.tuning import COSTS, Goal, Tuning
from kuiper.errors import UsageError
from kuiper.results.choice import PENDING, Choice
from kuiper.results.early_end import is_paused
from kuiper.results.seeds import DEGRADED, MISSING, STOPPED, Outcome
from kuiper.spec.attack_search import is_attack_key, is_for_attacker
from kuiper.spec.study import Search


def choose(runs: Runs, tune: Mapping[str, Any] | None = None) -> tuple[Runs, list[Choice]]:
    """Choose a value for each method, and return the runs that have it.

    The best mean over the seeds wins; with `worst_over`, of the worst run of each seed along that axis. Of equal means
    the first value wins. A value with a run that failed or diverged wins only where every value has one. An attack
    under which a method learns at no value does not count. A method with a missing or unfinished run is not
    tuned. If `stop_at` sets a target, the fewest steps to it win,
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
    tuning = _AxisTuning(runs, tune)
    if tuning.cost.name in COSTS and not tuning.goals and any(run.evaluations for run in runs):
        remedy = f"give all values of a method the same `stop_at: {{{tuning.metric.name}: ...}}`"
        raise UsageError(f"tuning by {tuning.cost.name} needs one target", remedy)
    return at_chosen_values(runs, tuning), [*tuning.choices.values()]


def at_chosen_values(runs: Runs, tuning: Tuning) -> Runs:
    """Return the runs at each method's chosen values, with the notes on the choice. The tuned keys are no axes.

    Raises:
        UsageError: no run is left.
    """
    plan = tuning.plan
    values = {method: tuning.values(tuning.shown(method)) for method in tuning.methods}

    def is_shown(cell: Cell) -> bool:
        return all(cell.get(key, value) == value for key, value in values[plan.method_of(cell)].items())

    def without_values(cell: Cell) -> Cell:
        rest = {axis: value for axis, value in cell.items() if axis not in plan.space}
        return rest if tuning.reported(plan.method_of(cell)) else Untuned(rest)

    kept, gaps = [], [without_values(gap) for gap in runs.gaps if is_shown(gap)]
    for run in (run for run in runs if is_shown(runs.cell(run))):
        method = plan.method_of(runs.cell(run))
        if is_counted(run) and not tuning.reported(method):  # Its score is that of an arbitrary candidate.
            gaps.append(without_values(runs.cell(run)))
        else:
            candidates = 1 if plan.for_attacker else len(tuning.methods[method].cells)
            kept.append(replace(run, conditions=run.conditions | {"candidates": candidates}))
    if not kept:
        keys = " and ".join(plan.space)
        remedy = f"submit the study again, or add {keys} to the rows"
        raise UsageError(f"no value of {keys} can be chosen, because runs are missing", remedy)
    notes = [*tuning_notes(tuning, runs.display_names), *selection_notes(runs)]
    if len(plan.candidates) > 1:
        notes += unowned_validation(kept) if is_validated(tuning) else []
        notes += [TUNING_NOT_COVERED] if any(run.epsilons for run in kept) else []
    cells = [dict(without_values(runs.cell(run))) for run in kept]
    chosen = Runs(kept, cells, None, gaps, notes, runs.axes).in_grid_of(runs)
    chosen.tuning, chosen.goal = tuning, tuning.goal
    chosen.tuned_per = [axis for axis in plan.methods if len(tuning.axes[axis]) > 1 and not plan.for_attacker]
    return chosen


class _AxisTuning(Tuning):
    """`tune`: a search whose candidates are the values of an axis. It waits for missing and unfinished runs."""

    def __init__(self, runs: Runs, tune: Mapping[str, Any]) -> None:
        self._runs = {str(index): pair for index, pair in enumerate(zip(runs, runs.rows(), strict=True))}
        cells = {str(index): cell for index, cell in enumerate([*map(runs.cell, runs), *runs.gaps])}
        evaluation = next((run.evaluations[-1] for run in runs if run.evaluations), {})
        super().__init__(
            runs.study_name, _as_search(runs, tune), runs.axes, cells, runs.score, evaluation, runs[0].unit
        )
        if self.choices:
            require_score(runs, self.metric.name)

    def config(self, cell: str) -> Mapping[str, Any]:
        return self._runs[cell][0].config if cell in self._runs else {}

    def outcome(self, cell: str) -> Outcome:
        if cell not in self._runs:
            return PENDING
        run, row = self._runs[cell]
        if run.state and outcome(run, 0.0) in (MISSING, STOPPED) and not is_paused(run.early_end):
            return PENDING
        is_only_seed = len(self.axes.get(SEED, ())) < 2  # Tables show such a run, but it cannot win.
        return DEGRADED if run.degraded and is_only_seed else outcome(run, row.get(self.metric.name))

    def first_evaluation(self, cell: str) -> Mapping[str, Any]:
        run = self._runs[cell][0] if cell in self._runs else None
        return run.evaluations[0] if run and run.rounds[:1] == (0,) else {}

    def _cost(self, goal: Goal, cell: str) -> Outcome:
        run = self._runs[cell][0]
        return Target(goal.metric, goal.value).cost(run, axis_of(goal.cost, [run]))


def _as_search(runs: Runs, tune: Mapping[str, Any]) -> Search:
    over, by, worst_over = tune["over"], tune.get("by"), tune.get("worst_over")
    for axis in filter(None, (over, worst_over)):
        runs.check_axis(axis)
    name, minimize = named_metric(by) or ("", None)
    lower = lower_is_better(name, runs.score) if has_direction(name, runs.score) else None
    for_attacker = name not in COSTS and is_for_attacker([over], minimize, lower)
    if for_attacker and is_attack_key(worst_over):  # Otherwise the weakest attack would decide.
        worst_over = None
    tune_on = {axis: labels for axis, labels in tune.get("tune_on", {}).items() if axis in runs.axes}
    others = [axis for axis in runs.axes if axis not in (over, worst_over, SEED)]
    averaged = [axis for axis in others if axis in tune_on or (runs.axes[axis][1:] and runs.is_bound(axis, tune_on))]
    methods = [axis for axis in others if axis not in averaged]
    candidates = [{over: value} for value in runs.axes[over]]
    search = Search({over: runs.axes[over]}, candidates, 0, by, worst_over, methods, for_attacker=for_attacker)
    return replace(search, tune_on=tune_on, averaged=averaged)
