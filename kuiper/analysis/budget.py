"""A budget of steps, time or bytes, and the evaluation that gives a run's score within it."""

import math
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from kuiper._base.byte_sizes import size_text
from kuiper._base.score.names import read_target, server_primary
from kuiper.analysis.cells import SEED
from kuiper.analysis.clocks import TIMES, time_axis
from kuiper.analysis.runs import Run, X
from kuiper.analysis.units import duration, number
from kuiper.identity.configuration import forked_at
from kuiper.results.notes import Note, first_few

KEYS = {X.TIME: "eval_at_time", X.BYTES: "eval_at_bytes"}
NEAR = 0.95  # An evaluation below this share of a budget gets advice, unless no further step fits.
MOST_NAMED = 6
SPARSE, UNEQUAL_TIMES = "sparse evaluations", "unequal times"


@dataclass(frozen=True)
class Budget:
    """An amount that each run may spend. `unit` is step or round."""

    x: X
    amount: float
    unit: str = "step"

    def text(self, amount: float) -> str:
        """Return an amount on this budget's axis, with its unit."""
        if self.x is X.ROUND:
            return f"{amount:.0f} {self.unit}s"
        return duration(amount) if self.x in TIMES else size_text(amount)

    def __str__(self) -> str:
        return self.text(self.amount) + (" moved" if self.x is X.BYTES else "")

    def select(self, run: Run) -> list[int]:
        """Return the index of the last evaluation within the budget, if it shows the run's own training."""
        index = self._last(run)
        is_untrained = index >= 0 and run.rounds[index] == 0 and self._is_sparse(run)
        return [] if index < 0 or is_untrained or self._is_inherited(run) else [index]

    def unspent(self, run: Run) -> float:
        """Return how far before the budget the selected evaluation was."""
        spent = run.along(self.x)[self._last(run)]
        return 0.0 if math.isclose(spent, self.amount) else max(0.0, self.amount - spent)

    def notes(self, runs: Sequence[Run]) -> list[Note]:
        """Return notes on the runs that have no evaluation near the budget."""
        notes: list[Note] = []
        if any(map(self._is_inherited, runs)):
            notes.append(Note("other", "A fork has no score at a budget that its parent had already spent."))
        if sparse := sum(self._is_sparse(run) for run in runs if run.has_settings):
            amount = f"{self.amount:.12g}"
            setting = f"{KEYS[self.x]}: [{amount}]" if self.x in KEYS else f"eval_interval: {amount}"
            is_refused = self.x in KEYS and any(map(_refuses_budgets, runs))
            remedy = "lower eval_interval" if self.x is X.TRAIN or is_refused else f"set {setting}"
            notes.append(Note(SPARSE, f"To evaluate {sparse} of {len(runs)} runs closer to this budget, {remedy}."))
        return notes

    def _last(self, run: Run) -> int:
        return bisect_right(run.along(self.x), self.amount * (1 + 1e-9)) - 1  # Clocks are sums of floats.

    def _is_inherited(self, run: Run) -> bool:
        return self._last(run) >= 0 and run.rounds[self._last(run)] <= forked_at(run.config)

    def _is_sparse(self, run: Run) -> bool:
        spent, index = run.along(self.x), self._last(run)
        if not 0 <= index < len(spent) - 1 or (following(run, self.x) or spent)[index] > self.amount:
            return False
        return spent[index] < NEAR * self.amount


def _refuses_budgets(run: Run) -> bool:
    """Return True if a run's scores do not come from one model, which `KEYS` need."""
    if (plan := run._scoring) is not None:
        return plan.at_clients or bool(plan.server_metric)
    conf = run.config["conf"]  # a run before 0.10.0
    is_personal = conf.get("algorithm", {}).get("_personal_") or "client_models" in (conf.get("scores") or ())
    return bool(is_personal or server_primary(conf))


def following(run: Run, x: X) -> tuple[float, ...]:
    """Return what a run had spent one step after each evaluation."""
    return {X.TIME: run.next_clock, X.TRAIN: run.next_train_clock, X.BYTES: run.next_moved}.get(x, ())


def requested(runs: Sequence[Run], x: X) -> list[float]:
    """Return the budgets on an axis that the specs ask to evaluate at, or at which they have stopped a run."""
    evaluated = {amount for run in runs for amount in run.config["conf"].get(KEYS.get(x)) or ()}
    stopped = {limit for run in runs if (limit := _time_limit(run, x))}
    return sorted(evaluated | stopped)


def budget_clock(runs: Sequence[Run]) -> X:
    """Return the clock of time budgets: the one on which the specs set any, or else that of all tables."""
    return next((x for x in (X.TIME, X.TRAIN) if requested(runs, x)), time_axis(runs))


def _time_limit(run: Run, x: X) -> float | None:
    """Return the limit that `stop_at` sets on a clock, if the run has reached it."""
    key = {X.TIME: "clock", X.TRAIN: "train_clock"}.get(x)
    limit, _ = read_target((run.config["conf"].get("stop_at") or {}).get(key))
    return limit if limit and max(run.along(x), default=0) >= limit else None


def overshoot_notes(runs: Sequence[Run], cells: Sequence[Mapping[str, str]]) -> list[Note]:
    """Return a note if configurations ran for different times under one time limit of `stop_at`."""
    x = budget_clock(runs)
    limits = {limit for run in runs if (limit := _time_limit(run, x))}
    if len(limits) != 1:
        return []
    longest: dict[str, float] = {}
    for run, cell in zip(runs, cells, strict=False):
        axes = run.display_names.needed([axis for axis in cell if axis != SEED], cell, cells)
        name = ", ".join(run.display_names.setting(axis, cell[axis]) for axis in axes)
        if run.along(x):
            longest[name] = max(longest.get(name, 0.0), run.along(x)[-1])
    if len(set(map(number, longest.values()))) < 2:
        return []
    limit, times = limits.pop(), largest_first(longest, lambda seconds: f"{number(seconds)} s")
    text = f"stop_at ends a run at its first evaluation after {limit:g} s, so the runs took unequal times"
    text += f": up to {times}."
    advice = f"For scores at equal times, use report --at time:{limit:.12g}."
    return [Note(UNEQUAL_TIMES, text, (run.folder for run in runs), advice=advice)]


def largest_first(amounts: Mapping[str, float], text: Callable[[float], str]) -> str:
    """Return named amounts for a sentence, such as `435 s (random), 325 s (oort)`."""
    names = sorted(amounts, key=lambda name: -amounts[name])
    return first_few([f"{text(amounts[name])} ({name})" for name in names], MOST_NAMED)
