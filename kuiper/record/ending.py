"""The last step of an attempt: that of the run, a pause, or the evaluation that meets `stop_at` or `patience`."""

import copy
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from numbers import Real
from typing import Any, Protocol

from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import TRAINING_LOSS, VALIDATION, lower_is_better, read_target
from kuiper.errors import SpecError


class AdaptiveSchedule(Protocol):
    """A learning rate schedule that follows a metric. `state` holds plain builtins."""

    metric: str
    factor: float
    state: dict[str, Any]

    def step(self, value: float) -> None: ...


@dataclass
class Ending:
    """Decides where an attempt ends. Rank 0 judges the evaluations, and tells the other processes.

    Only the evaluations at multiples of `interval` after step 0 count, because all others depend on the clock or on
    the length of the run.

    Attributes:
        steps: the length of the full run.
        interval: `eval_interval`.
        pause_at: the attempt ends at the first evaluation from this step on, unless it begins there or later.
        stop_at, patience: as in job_conf.
        score: the primary metric.
        schedule: steps at each evaluation that counts.
        period: the algorithm can only evaluate at multiples of it.
        first: a step that the run has gone on from. A pause up to there has passed.
        stopped: the step at which a result has ended the run; 0 while none has.
    """

    steps: float = math.inf
    interval: int = 1
    pause_at: int | None = None
    stop_at: Mapping[str, Any] = field(default_factory=dict)
    patience: int | None = None
    score: Score = ACCURACY
    schedule: AdaptiveSchedule | None = None
    period: int = 1
    first: int = 0
    stopped: int = 0

    def __post_init__(self) -> None:
        self._why: dict[str, str] = {}
        self._best: float | None = None
        self._stale = 0
        self._of_step: dict[str, Any] = {}
        self._recorded: set[str] = set()
        self._unheeded = False
        """True from an evaluation that may end the attempt until the algorithm has asked for the verdict."""

    @property
    def watched(self) -> dict[str, str]:
        """The metrics that decide anything, each with the spec key that names it."""
        waited_for = {VALIDATION + self.score.name: "patience"} if self.patience else {}
        followed = {self.schedule.metric: "schedule"} if self.schedule else {}
        return followed | waited_for | dict.fromkeys(self.stop_at, "stop_at")

    @property
    def last(self) -> float:
        """The last step of this attempt, as far as it is known."""
        pause = math.ceil(math.ceil((self.pause_at or 0) / self.interval) * self.interval / self.period) * self.period
        return min(self.steps, self.stopped or math.inf, pause if pause > self.first else math.inf)

    @property
    def paused(self) -> bool:
        """True if this attempt ends before the run does."""
        return not self.stopped and self.last < self.steps

    def _is_extra(self, step: int) -> bool:
        """Return True if a step is evaluated only because it is the last of the run."""
        return step == self.steps and step % self.interval >= self.period

    def judges(self, step: int) -> bool:
        """Return True if the evaluation of a step may end the run or change the learning rate."""
        return step > 0 and step % self.period == 0 and step % self.interval < self.period and bool(self.watched)

    def see_step(self, step: int, values: Mapping[str, Any]) -> None:
        """Keep the numbers of a step for its evaluation.

        Raises:
            SpecError: the algorithm has taken this step without asking whether the run goes on.
        """
        if self._unheeded:
            key = next(iter(self.watched.values()), "stop_at")
            raise SpecError(
                "the algorithm's `serve` has a loop of its own, which cannot react to an evaluation",
                f"loop over `server_steps`, keep the `serve` of the base class, or leave out {key}",
                key=key,
            )
        self.first = max(self.first, step - 1)  # a restarted worker learns only now that a pause has passed
        if self.stop_at:
            self._of_step = _numbers({TRAINING_LOSS if name == "loss" else name: values[name] for name in values})
            self._recorded |= self._of_step.keys()

    def judge(self, step: int, scores: Mapping[str, Any]) -> None:
        """Apply an evaluation to the conditions and the schedule.

        Raises:
            SpecError: the run does not record a metric that it watches.
        """
        values = self._of_step | _numbers(scores)
        for name, key in self.watched.items():
            due = self.judges(step) or (step == 0 and name.startswith(VALIDATION))
            if due and name not in values and name not in self._recorded:
                remedy = f"there are {', '.join(sorted(values))}"
                if name.startswith(VALIDATION) and not any(each.startswith(VALIDATION) for each in values):
                    remedy = "write `validation: 0.1` in job_conf"
                elif name.removeprefix(VALIDATION) in ("top_1", "top_5"):
                    remedy += "; `task: classification` records the accuracy, also beside your own `evaluate`"
                raise SpecError(f"needs the metric {name}, which this run does not record", remedy, key=key)
        self._unheeded |= self.judges(step) or (self.paused and step == self.last)
        if not self.judges(step):
            return
        if self.schedule:
            self.schedule.step(values[self.schedule.metric])
        if why := self._reached(values) or self._stagnated(values):
            self.stopped, self._why = step, why

    def is_final(self, step: int, scores: Mapping[str, Any]) -> bool:
        """Return True if the run is finished after an evaluation that has not been judged yet."""
        if step == self.steps or not self.judges(step):
            return step == self.steps
        values = self._of_step | _numbers(scores)
        is_validated = VALIDATION + self.score.name in values
        return bool(self._reached(values) or (is_validated and copy.copy(self)._stagnated(values)))

    def _reached(self, values: Mapping[str, float]) -> dict[str, str]:
        for name, entry in self.stop_at.items():
            value, (target, falls) = values.get(name, math.nan), read_target(entry)
            if falls is None:
                falls = lower_is_better(name, self.score) and name != "epsilon"  # epsilon only grows
            if value <= target if falls else value >= target:
                return {"cause": "stop_at", "reason": f"{name} reached {target:g}"}
        return {}

    def _stagnated(self, values: Mapping[str, float]) -> dict[str, str]:
        if not self.patience:
            return {}
        name = VALIDATION + self.score.name
        best, value = self._best, values[name]
        # Equal means over nodes can differ by rounding.
        is_stale = best is not None and (self.score.reaches(best, value) or math.isclose(best, value, rel_tol=1e-12))
        if not (math.isnan(value) or is_stale):
            self._best, self._stale = value, 0
            return {}
        self._stale += 1
        evaluations = "1 evaluation" if self._stale == 1 else f"{self._stale} evaluations"
        why = {"cause": "patience", "reason": f"{name} has not improved for {evaluations}"}
        return why if self._stale >= self.patience else {}

    def early_end(self) -> dict[str, Any] | None:
        """Describe an end before the last step of the run, see `kuiper.results.early_end`."""
        why = {"cause": "pause", "reason": ""} if self.paused else self._why
        return {**why, "step": int(self.last), "steps": self.steps} if why and self.last < self.steps else None

    def state(self) -> dict[str, Any]:
        """Return plain builtins for a checkpoint."""
        schedule = self.schedule.state if self.schedule else None
        counters = {"best": self._best, "stale": self._stale, "recorded": sorted(self._recorded)}
        return {"stopped": self.stopped, "why": self._why, "schedule": schedule, **counters}

    def resume(self, step: int, state: Mapping[str, Any] | None) -> None:
        """Continue after a step. Only rank 0 has a state."""
        self.first = step
        if state:
            self.stopped, self._why, self._stale = state["stopped"], state["why"], state["stale"]
            self._best, self._recorded = state["best"], set(state["recorded"])
            if self.schedule and state["schedule"]:
                self.schedule.state = state["schedule"]


def _numbers(values: Mapping[str, Any]) -> dict[str, float]:
    return {name: float(value) for name, value in values.items() if isinstance(value, Real)}
