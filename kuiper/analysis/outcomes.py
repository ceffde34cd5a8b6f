"""The outcome of one run in a comparison: its last score, or its cost of reaching a target."""

import math
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from kuiper._base.score import Score
from kuiper.analysis.clocks import TIMES, time_marks
from kuiper.analysis.runs import Run, X
from kuiper.errors import UsageError
from kuiper.results.early_end import is_paused
from kuiper.results.notes import Note, as_note
from kuiper.results.seeds import (
    DEGRADED,
    UNMEASURED,
    UNREACHED,
    Outcome,
    outcome_of,
)

COSTS = {"steps_to_target": X.ROUND, "rounds_to_target": X.ROUND, "time_to_target": X.TIME, "bytes_to_target": X.BYTES}
"""The values of a table that need a target, each with what it counts."""
DIVERGED_LATER, TARGET_LOST = SETBACKS = "diverged later", "target lost"
DEFAULT_TARGET = "The default target is about 5% short of the best final score."
COARSE = 0.25
"""The share of a cost above which the distance between evaluations gets a note."""
TOLERANCE = 0.1
"""The fraction of a target's value by which a last score may miss it without having lost it."""


def outcome(run: Run, value: Any) -> Outcome:
    """Return a value of a run if it is complete, or else the reason why it is not."""
    value = UNMEASURED if value is None and run.prints_scores else value  # It need not print every score.
    found = outcome_of(
        0.0 if value == UNMEASURED else value,
        run.state,
        diverged=run.diverged is not None,
        paused=is_paused(run.early_end),
        degraded=run.is_excluded,
    )
    return UNMEASURED if value == UNMEASURED and not isinstance(found, str) else found


def final(run: Run) -> Outcome:
    """Return the last score of a run if it is complete, or else the reason why it is not."""
    return outcome(run, run.values[-1] if run.values else None)


def is_counted(run: Run) -> bool:
    """Return True if the last score of a run enters means."""
    return not isinstance(final(run), str)


@dataclass(frozen=True)
class Target:
    """A value that a metric of the evaluations is to reach. `is_default` if neither an option nor a spec has set it."""

    score: Score
    value: float
    is_default: bool = field(default=False, compare=False, kw_only=True)

    def __str__(self) -> str:
        return f"{self.value:g}% {self.score.label}" if self.score.unit == "%" else f"{self.score.label} {self.value:g}"

    def of(self, run: Run) -> Target:
        """Return the target that a run is measured against."""
        return self

    def cost(self, run: Run, x: X) -> Outcome:
        """Return what a run had spent at its first evaluation that reached the target, or why there is none.

        A fork has no cost if its parent had reached the target.
        """
        if run.is_excluded:
            return DEGRADED
        index = self._first(run)
        if index is None:
            why, metric = final(run), self.of(run).score.name
            is_scored = metric == run.score.name or any(metric in each for each in run.evaluations)
            return why if isinstance(why, str) else UNREACHED if is_scored else UNMEASURED
        if x is X.ROUND and run.counts_rounds:
            return UNMEASURED
        return float(run.along(x)[index]) if run.along(x) and index in run._own else UNMEASURED

    def marks(self, run: Run, x: X) -> list[str]:
        """Return the labels of a run's cost: one of `SETBACKS` if it did not keep the target, and `time_marks`."""
        index = self._first(run)
        if index is None:
            return []
        disturbed = time_marks(run, run.rounds[index], x) if x in TIMES else []
        if run.diverged is not None:
            return [DIVERGED_LATER, *disturbed]
        own = self.of(run)
        shortfall = (own.value - own._values(run)[-1]) * (-1 if own.score.lower_is_better else 1)
        return [TARGET_LOST, *disturbed] if shortfall > TOLERANCE * abs(own.value) else disturbed

    def is_reached_at_once(self, run: Run) -> bool:
        """Return True if the first evaluation of a run's training reached the target, and came after several steps."""
        index = self._first(run)
        return index is not None and run.rounds[index] > 1 and not any(run.rounds[:index])

    def is_reached_unseen(self, run: Run) -> bool:
        """Return True if a run may have reached the target before the evaluation that shows it."""
        return self.is_reached_at_once(run) or self._unobserved(run)[1] > 1

    def is_cut_short(self, run: Run) -> bool:
        """Return True if `stop_at` or `patience` ended a run before it reached the target."""
        return run.has_ended_early and self.cost(run, X.ROUND) == UNREACHED

    def notes(self, runs: Sequence[Run]) -> list[Note]:
        """Return the notes for a table of these runs' costs."""
        notes: list[Note | str] = []
        if any(self.of(run).is_default for run in runs):
            notes.append(Note("other", DEFAULT_TARGET, advice="Set another with --target."))
        if any(map(self.is_reached_unseen, runs)):
            notes.append("≤: the target may have been reached between two evaluations.")
        if causes := [run.early_end["cause"] for run in runs if run.early_end and self.is_cut_short(run)]:
            keys = " or ".join(sorted(set(causes)))
            some = f"{len(causes)} of {len(runs)} runs"
            fact = f"{keys} ended {some} short of {self}, which they might have reached later."
            notes.append(Note("other", fact, advice=f"Choose an easier target, or run them again without {keys}."))
        if extra := sum(map(self._is_reached_at_budget, runs)):
            notes.append(
                f"{extra} of {len(runs)} runs reached the target at an extra evaluation for eval_at_time or "
                f"eval_at_bytes. Other runs may not have been evaluated at that {runs[0].unit}."
            )
        return [*map(as_note, notes), *self.interval_notes(runs)]

    def interval_notes(self, runs: Sequence[Run]) -> list[Note]:
        """Return a note if a run may have reached the target long before the evaluation that shows it."""
        share, gap = max(map(self._unobserved, runs), default=(0.0, 0))
        if share <= COARSE:
            return []
        apart = f"{gap} {runs[0].unit}s apart"
        fact = f"Evaluations were {apart}, so up to {share:.0%} of a run's cost may lie after it reached the target."
        has_interval = any(run.has_settings for run in runs)
        return [Note("other", fact, advice="Lower eval_interval for exact costs." if has_interval else "")]

    def _unobserved(self, run: Run) -> tuple[float, int]:
        """Return the share of a run's steps to the target that may lie after it, and the gap between evaluations."""
        index = self._first(run)
        if not index or run.is_excluded or run.config["conf"].get("eval_interval") == 1:
            return 0.0, 0
        gap = run.rounds[index] - run.rounds[index - 1]
        return (gap - 1) / run.rounds[index], gap

    def measure(self, run: Run) -> Run:
        """Return a run with the target's metric as its values."""
        if self.score.name == run.score.name:
            return run
        return replace(run, score=self.score, measured=self.score.label, values=tuple(self._values(run)), worst=())

    def _is_reached_at_budget(self, run: Run) -> bool:
        conf, index = run.config["conf"], self._first(run)
        if not (index and (conf.get("eval_at_time") or conf.get("eval_at_bytes"))) or run.is_excluded:
            return False
        # A regular evaluation is the last one, or the first at or after a multiple of the interval.
        before, own = (step // conf["eval_interval"] for step in run.rounds[index - 1 : index + 1])
        return before == own and index in run._own and index < len(run.rounds) - 1

    def _values(self, run: Run) -> Sequence[float]:
        if self.score.name == run.score.name:
            return run.values
        return [each.get(self.score.name, math.nan) for each in run.evaluations]

    def _first(self, run: Run) -> int | None:
        """Return the index of the first evaluation that reached the target."""
        own = self.of(run)
        values = own._values(run)
        return next((index for index in run.before_divergence if own.score.reaches(values[index], own.value)), None)


@dataclass(frozen=True)
class OwnTargets(Target):
    """Targets that differ between runs, by `Run.key`. `score` and `value` hold for any other run."""

    by_run: Mapping[Hashable, Target] = field(hash=False)

    def __str__(self) -> str:
        is_one_metric = all(each.score == self.score for each in self.by_run.values())
        return f"the target {self.score.label}" if is_one_metric else "the target"

    def of(self, run: Run) -> Target:
        return self.by_run.get(run.key) or Target(self.score, self.value)

    def text(self, runs: Iterable[Run]) -> str:
        """Return the targets of some runs, such as `85%`. It names their metric unless all runs share it."""
        targets = dict.fromkeys(map(self.of, runs))
        if any(each.score != self.score for each in self.by_run.values()):
            return " or ".join(map(str, targets))
        return " or ".join(f"{each.value:g}{each.score.unit}" for each in targets)


def parse_target(given: float | str, score: Score, option: str = "--target ") -> float:
    """Read the target of a score. A percentage of 1 or less needs a percent sign.

    Args:
        option: the text before the value in messages.

    Raises:
        UsageError: it is no number, or no percentage, or may have been meant as a fraction.
    """
    has_sign = score.unit == "%" and str(given).endswith("%")
    try:
        value = float(str(given)[:-1] if has_sign else given)
    except TypeError, ValueError:
        value = math.nan
    if score.unit != "%":
        if not math.isfinite(value):
            raise UsageError(f"{option}{given!r} must be a number", f"write the {score.label} to reach: {option}10")
    elif not 0 < value <= 100:
        raise UsageError(f"{option}{given!r} must be a number above 0 and up to 100, percent", f"for 90 %: {option}90")
    elif value <= 1 and not has_sign:
        raise UsageError(
            f"{option}{given} is {value:g} %, and accuracies are in percent",
            f"for {100 * value:g} % write {option}{100 * value:g}; to mean {value:g} %, {option}'{value:g}%'",
        )
    return value
