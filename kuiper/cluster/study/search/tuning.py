"""The choices of a study's methods. `tune` is a search over the values of an axis."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any, NamedTuple

from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import (
    BYTES_TO_TARGET,
    TIME_TO_TARGET,
    VALIDATION,
    deciding_target,
    label_of,
    lower_is_better,
    named_metric,
)
from kuiper.cluster.study.search.race import race
from kuiper.results.choice import Candidates, Choice, Rule, choose
from kuiper.results.display_names import METHOD, DisplayNames
from kuiper.results.seeds import Outcome
from kuiper.spec.search_plan import Labels, methods_of, values_of
from kuiper.spec.study import Search

NO_KEY = "no searched key"
STEPS_TO_TARGET = "steps_to_target"
COSTS = {
    TIME_TO_TARGET: Score(TIME_TO_TARGET, "time to the target", " s", lower_is_better=True),
    BYTES_TO_TARGET: Score(BYTES_TO_TARGET, "traffic to the target", " B", lower_is_better=True),
}


class Goal(NamedTuple):
    """A cost that ranks candidates, such as time_to_target, and the metric and value of its target."""

    cost: str
    metric: Score
    value: float


class Tuning(ABC):
    """The choice of each method. A subclass reads the runs, which are named by their cells.

    Args:
        evaluation: the names of the metrics in one evaluation.
        unit: step or round.

    Attributes:
        methods: by name. A method is named by its values, such as "median"; "" if the grid has only one.
        metric: the one that `by` names. It decides unless `stop_at` sets a target that a candidate reaches.
        goals: of the methods that have such a target.
        choices: of the methods that have a searched key.
    """

    def __init__(
        self,
        name: str,
        plan: Search,
        axes: Mapping[str, Sequence[str]],
        cells: Mapping[str, Labels],
        primary: Score,
        evaluation: Mapping[str, Any],
        unit: str,
    ) -> None:
        self.name, self.plan, self.axes, self.cells, self.primary, self.unit = name, plan, axes, cells, primary, unit
        validation = VALIDATION + primary._per_model().name
        by, lower = named_metric(plan.by) or (validation, None)
        self.cost = COSTS.get(by) or Score(STEPS_TO_TARGET, f"{unit}s to the target", f" {unit}s", lower_is_better=True)
        if by in COSTS:
            by, lower = validation if validation in evaluation else primary.name, None
        self.metric = self._score(by, lower)
        self.methods = methods_of(plan, axes, cells)
        self.goals: dict[str, Goal] = {}
        self.choices = {name: self._choice(name) for name, method in self.methods.items() if method.tuning}
        if goal := self.goal:
            unnamed, metric = self.cost, goal.metric
            target = f"{goal.value:g}% {metric.label}" if metric.unit == "%" else f"{metric.label} {goal.value:g}"
            self.cost = replace(unnamed, label=unnamed.label.replace("the target", target))
            self.choices |= {
                name: replace(one, by=self.cost) for name, one in self.choices.items() if one.by == unnamed
            }

    @abstractmethod
    def config(self, cell: str) -> Mapping[str, Any]:
        """Return the configuration of a run; {} if there is none."""

    @abstractmethod
    def outcome(self, cell: str) -> Outcome:
        """Return the last value of `metric`, or the reason why a run has none."""

    @abstractmethod
    def first_evaluation(self, cell: str) -> Mapping[str, Any]:
        """Return the evaluation before training of a run that has ended; {} if there is none."""

    @abstractmethod
    def _cost(self, goal: Goal, cell: str) -> Outcome:
        """Return the cost of a complete run, or UNREACHED."""

    def cost_to(self, goal: Goal, cell: str) -> Outcome:
        """Return what a run had spent when it reached the target, or the reason why it has no such cost."""
        return outcome if isinstance(outcome := self.outcome(cell), str) else self._cost(goal, cell)

    def conf(self, cells: Sequence[str]) -> Mapping[str, Any]:
        """Return the job_conf of the first of these cells that has a run."""
        return next((config["conf"] for config in map(self.config, cells) if config), {})

    def _score(self, name: str, lower: bool | None = None) -> Score:
        plain = name.removeprefix(VALIDATION)
        primary = self.primary if name == self.primary.name else self.primary._per_model()
        known = {ACCURACY.name: ACCURACY, primary.name: primary}.get(plain) or Score(plain, label_of(plain))
        lower = lower_is_better(name, self.primary) if lower is None else lower
        return Score(name, known.label if plain == name else f"validation {known.label}", known.unit, lower)

    def _choice(self, method: str) -> Choice:
        """Choose for one method. Runs that end at a target have similar scores, so their cost decides."""
        plan, candidates, cells = self.plan, self.methods[method].tuning, self.methods[method].tuning_cells()
        starts = (self.first_evaluation(cell).get(self.metric.name) for cell in cells if plan.worst_over)
        start, score_of = next((each for each in starts if each is not None), None), cache(self.outcome)
        rule = Rule(self.metric, score_of, self.metric, score_of, start, plan.for_attacker)
        target = deciding_target(self.conf(cells).get("stop_at"), self.metric.name, self.primary)
        if target and self._has_one_target():
            goal = self.goals[method] = Goal(self.cost.name, self._score(target[0]), target[1])
            choice = self._choose(candidates, replace(rule, by=self.cost, outcome_of=partial(self.cost_to, goal)))
            if choice.waiting or (choice.chosen and not choice.tried[choice.chosen].lost):
                return replace(choice, method=self.labels(method))
        return replace(self._choose(candidates, rule), method=self.labels(method))

    def _has_one_target(self) -> bool:
        compared = (*self.plan.space, self.plan.worst_over or "")
        return not self.plan.for_attacker and not any(key.startswith("stop_at") for key in compared)

    def _choose(self, candidates: Candidates, rule: Rule) -> Choice:
        return race(candidates, rule) if self.plan.race else choose(candidates, rule)

    @property
    def goal(self) -> Goal | None:
        """The goal that all methods with a target share; None if there is none."""
        goals = set(self.goals.values())
        return goals.pop() if len(goals) == 1 else None

    def reported(self, method: str) -> list[str]:
        """Return the cells of a method's winner, or all its cells if it has no searched key; [] without a winner."""
        chosen = self.choices[method].chosen if method in self.choices else ""
        return [] if chosen is None else self.methods[method].cells[chosen]

    def shown(self, method: str) -> list[str]:
        """Return the `reported` cells. Without a winner, those of the first candidate show why there is none."""
        cells = self.methods[method].cells
        return self.reported(method) or cells[next(iter(self.choices[method].tried or cells))]

    def values(self, cells: Sequence[str]) -> dict[str, str]:
        """Return the labels of the searched keys in the cells of one candidate."""
        return values_of(self.plan, cells, self.cells)

    def chosen_text(self, method: str) -> str:
        """Return the chosen values of a method, such as `optimizer.lr 0.1, batch_size 8`."""
        if method not in self.choices:
            return NO_KEY
        return ", ".join(map(" ".join, self.values(self.reported(method)).items())) or "no values chosen"

    def labels(self, method: str) -> dict[str, str]:
        """Return a method's value on each axis that is tuned separately."""
        return {key: self.cells[self.methods[method].first[0]].get(key, "") for key in self.plan.methods}

    def title(self, method: str, names: DisplayNames) -> str:
        """Return the name of a method for display. An only method without a label has the study's name."""
        labels = self.labels(method)
        keys = names.needed(self.plan.methods, labels, self.cells.values())
        is_named = METHOD in keys or any(names.value(key, labels[key]) != labels[key] for key in keys)
        if len(self.methods) == 1 and not is_named:
            return self.name
        return ", ".join(names.setting(key, labels[key]) for key in keys)
