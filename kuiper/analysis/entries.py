"""Scores of runs over their seeds: the entries of tables."""

import math
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import fmean, stdev
from typing import Any

from kuiper._base.grouping import grouped
from kuiper._base.score import REJECTED, Score
from kuiper.analysis.cells import ATTACK, ATTACKERS, SEED
from kuiper.analysis.clocks import TIMES, UNRANKED, clock_of, require_one_clock, time_axis, time_marks
from kuiper.analysis.curves import mean_and_half_width
from kuiper.analysis.measures import describe
from kuiper.analysis.notes import quantities
from kuiper.analysis.outcomes import COSTS, SETBACKS, Target, outcome
from kuiper.analysis.runs import FOREIGN, Run, X
from kuiper.analysis.statistics import LEVEL, holm, paired_p, welch_half_width, welch_p
from kuiper.analysis.study import Cell, Runs, Untuned
from kuiper.errors import UsageError
from kuiper.results.caveats import counted_labels
from kuiper.results.notes import kind_of
from kuiper.results.phases import PHASE_TIMES
from kuiper.results.seeds import (
    DEGRADED,
    DIVERGED,
    FAILED,
    MISSING,
    STOPPED,
    UNMEASURED,
    UNREACHED,
    UNTUNED,
    Outcome,
    Result,
    over_seeds,
)

LIKE_BEST = "†"
TIE = 0.05
"""The largest difference that counts as a tie, as a fraction of the best mean."""
UNITS = {"clock": "s", "train_clock": "s", "wall": "s", "bytes": "B"} | dict.fromkeys(PHASE_TIMES, "s")
"""Of what a run spends."""
_MOST_NAMED = 6
_COUNTS = {
    DIVERGED: "diverged", FAILED: "failed", STOPPED: "stopped", DEGRADED: "degraded", MISSING: "missing",
    UNMEASURED: "unmeasured", UNREACHED: "not_reached", UNTUNED: "not_tuned",
}  # fmt: skip
"""The field of `Entry` that counts each reason."""


@dataclass
class Entry:
    """Score of one configuration over its seeds, or the worst of several for each seed.

    Attributes:
        mean: over the seeds that have a score; None without one, or if another may reach the target later.
        half_width: of the mean's 95 % confidence interval; None for one seed.
        values: score of each seed.
        best: True if no entry of its column that can win has a better mean over the seeds that both have.
        missing: seeds whose run is not there or has not ended.
        failed: seeds whose run failed.
        diverged: seeds whose run diverged.
        worst_of: values of the axis along which the worst was taken; empty without one.
        unmeasured: seeds whose run has no evaluation within the budget of the table.
        degraded: seeds that are left out because their run lost nodes.
        degraded_included: seeds of `values` whose run lost nodes.
        ended_early: seeds of `values` whose run was ended by `stop_at` or `patience`. For the cost of a target, the
            seeds that these ended before they reached it.
        caveats: the labels of the caveats of each seed of `values` that has any.
        stopped: seeds whose run was stopped.
        not_reached: seeds whose run ended before it reached the target.
        not_tuned: seeds of a method for which no value could be chosen.
        speedup: the baseline's mean divided by this one; None without a baseline.
        p_value: of the test against the best of its column, Holm-corrected; None if no test ran.
        marks: the labels that qualify the cost of each seed of `values` that has any, such as "diverged later".
        worst: the value in `worst_of` with the most diverged runs, or else with the worst mean; "" without one.
        untried: the number of values that other entries of the table have in `worst_of`, and this one lacks.
        most_seeds: the largest `total` in its table, without those of other programs' results.
        program: "kuiper", "script" or "foreign". Equal seeds give equal random draws only within the first two.
        has_welch_test: True if `p_value` is that of Welch's test.
        clock: the clock that the values were measured on; "" if they do not depend on time.
        bound: "≤" if the mean is an upper bound, because a run may have reached the target between two evaluations.
        is_reached_at_once: True if a run reached it at its first evaluation, so that its cost has no lower bound.
        may_be_far: True if the confidence interval of its difference from the best reaches beyond a tie.
        speedup_bound: "≤" or "≥" if `speedup` is a bound.
    """

    mean: float | None
    half_width: float | None
    values: dict[int | None, float] = field(default_factory=dict)
    best: bool = False
    missing: int = 0
    failed: int = 0
    diverged: int = 0
    worst_of: tuple[str, ...] = ()
    unmeasured: int = 0
    degraded: int = 0
    degraded_included: int = 0
    ended_early: int = 0
    is_cut_at_target: bool = field(default=False, repr=False)
    caveats: dict[int | None, list[str]] = field(default_factory=dict)
    stopped: int = 0
    not_reached: int = 0
    not_tuned: int = 0
    speedup: float | None = None
    p_value: float | None = None
    marks: dict[int | None, list[str]] = field(default_factory=dict)
    worst: str = ""
    untried: int = 0
    has_other_worst: bool = False  # The worst run of some seed has another value than `worst`.
    most_seeds: int = field(default=0, repr=False, compare=False)
    program: str = field(default="kuiper", repr=False, compare=False)
    has_welch_test: bool = field(default=False, repr=False, compare=False)
    clock: str = ""
    bound: str = ""
    speedup_bound: str = ""
    is_reached_at_once: bool = field(default=False, repr=False)
    may_be_far: bool = field(default=False, repr=False)

    @property
    def met(self) -> tuple[str, ...]:
        """`worst_of`, in which an entry without attackers has met the attack `none`."""
        return self.worst_of or ("none",)

    @property
    def like_best(self) -> bool:
        """True if the entry is not significantly worse than the best, and its seeds show that it is close."""
        return self._is_not_significant and not self.may_be_far

    @property
    def is_undecided(self) -> bool:
        """True if the seeds are too few to tell whether the entry is close to the best or worse."""
        return self._is_not_significant and self.may_be_far

    @property
    def _is_not_significant(self) -> bool:
        return not self.best and self.p_value is not None and self.p_value >= LEVEL

    @property
    def result(self) -> Result:
        return Result(self.values, {reason: getattr(self, name) for reason, name in _COUNTS.items()})

    @property
    def std(self) -> float | None:
        """The sample standard deviation over the seeds; None where `half_width` is."""
        return stdev(self.values.values()) if self.half_width else self.half_width

    @property
    def count(self) -> int:
        """Number of seeds that the mean is over."""
        return len(self.values)

    @property
    def total(self) -> int:
        """Number of seeds, including those that the mean leaves out."""
        return self.count + sum(self.result.lacking.values())

    @property
    def may_win(self) -> bool:
        """True if a run that is not degraded has a score, and none diverged, failed, stopped or lost the target."""
        if any(label in SETBACKS for labels in self.marks.values() for label in labels):
            return False
        return self.mean is not None and self.count > self.degraded_included and not self.result.lost

    @property
    def remark(self) -> str:
        """Seeds without the score of a full run: `diverged`, `1 of 3 failed`; "" where all are complete."""
        result = self.result
        said, total = [result.mark] if result.mark else [], self.total
        if self.mean is not None and total < self.most_seeds:
            said.append(f"{total} of {self.most_seeds} seeds")
        if self.degraded_included:
            said.append(DEGRADED if total == 1 else f"includes {self.degraded_included} {DEGRADED}")
        if self.ended_early and self.not_reached:
            said.append(f"{self.ended_early} of them ended early")
        elif self.ended_early:
            said.append("ended early" if self.ended_early == total else f"{self.ended_early} of {total} ended early")
        if self.untried and self.mean is not None:
            said.append(f"worst of only {len(self.worst_of)}")
        said += counted_labels(self.marks.values(), self.count)
        return ", ".join([*said, *counted_labels(self.caveats.values(), self.count)])

    def mean_text(self, score: Score) -> str:
        """Return the mean as text, with the seeds that it leaves out."""
        if self.mean is None:
            return self.remark
        return score.text(self.mean) + (f" ({self.remark})" if self.remark else "")


def score_named(name: str | None, leading: Score, central_dp: bool = False) -> Score:
    """Return the score that a column of `Runs.summary` holds; None: the leading one."""
    if name is None or name == leading.name:
        return leading
    if name in UNITS:
        return Score(name, name, UNITS[name], lower_is_better=True)
    score, label = describe(name.removeprefix("best_"), leading, central_dp)
    return replace(score, name=name, label=f"best {label}" if name.startswith("best_") else label)


def cost_named(name: str, target: Target, unit: str) -> Score:
    """Return the score that is one of `COSTS`, for runs that count in this unit: step or round."""
    word, shown = {"time": ("time", "s"), "bytes": ("traffic", "B")}.get(COSTS[name], (f"{unit}s", ""))
    return Score(name, f"{word} to {target}", shown, lower_is_better=True)


def axis_of(name: str, runs: Iterable[Run]) -> X:
    """Return the axis on which a value of a table is measured. Scores are measured at a step."""
    times = {"time_to_target": time_axis(runs), "clock": X.TIME, "train_clock": X.TRAIN, "wall": X.WALL}
    return (COSTS | times | dict.fromkeys(PHASE_TIMES, X.WALL)).get(name, X.ROUND)


def entries[Key: Hashable](
    runs: Runs, key_of: Callable[[Cell], Key], score: Score, worst_over: str | None = None,
    target: Target | None = None, x: X | None = None,
) -> dict[Key, Entry]:  # fmt: skip
    """Group runs by the key of their cell, and summarise each group over its seeds.

    Args:
        worst_over: an axis; of each seed only the worst run along it counts.
        target: to be reached, if the score is one of `COSTS`.
        x: the axis of a budget, if the score is read at one.

    Raises:
        UsageError: no run has that score, or a group has several runs of one seed that differ in another axis.
    """
    if not target:
        require_score(runs, score.name)
    x = x or axis_of(score.name, runs)
    seeds_of = _grouped(runs, _outcomes(runs, score, target, x), key_of, worst_over)
    made = {key: _entry(seeds, score, is_cost=bool(target)) for key, seeds in seeds_of.items()}
    for (key, seed), own in grouped(runs, lambda run: (key_of(runs.cell(run)), run.seed)).items():
        made[key].program = own[0].program
        _count_early_ends(made[key], seed, own, target)
        if seed in made[key].values:
            _add_labels(made[key], seed, own, score, target, x)
    return made


def require_score(runs: Runs, name: str) -> None:
    """Raise UsageError if runs have evaluations, and none has this score."""
    rows = runs.rows()
    if any(run.evaluations for run in runs) and not any(name in row for row in rows):
        known = dict.fromkeys(key for row in rows for key, value in row.items() if isinstance(value, int | float))
        raise UsageError(f"no run has a score {name!r}", f"there are {', '.join([*known, *COSTS])}")


def _grouped[Key: Hashable](
    runs: Runs, outcomes: Iterable[tuple[Cell, Any, Outcome]], key_of: Callable[[Cell], Key], worst_over: str | None
) -> dict[Key, dict[Any, dict[str | None, Outcome]]]:
    """Return outcomes by key, seed, and value of `worst_over`. Two runs in one place must have equal settings."""
    found: dict[Key, dict[Any, dict[str | None, Outcome]]] = {}
    taken: dict[tuple[Key, Any, str | None], Cell] = {}
    for cell, seed, each in outcomes:
        key = key_of(cell)
        along = cell.get(worst_over) if worst_over else None
        if cell.get(ATTACKERS) == "0" and along == "none" and str(worst_over).partition(".")[0] == ATTACK:
            along = None  # Without attackers, one run stands for all attacks.
        other = taken.setdefault((key, seed, along), cell)
        if different := [axis for axis in runs.axes if axis != SEED and cell.get(axis) != other.get(axis)]:
            raise UsageError(
                f"the runs differ in {' and '.join(different)} too, which the table does not show",
                f"add {different[0]} to its rows or columns, or take the worst over it with --table --worst-over "
                f"{different[0]} (in Python, worst_over)",
            )
        found.setdefault(key, {}).setdefault(seed, {})[along] = each
    return found


def _count_early_ends(entry: Entry, seed: int | None, runs: Sequence[Run], target: Target | None) -> None:
    """Count a seed if `stop_at` or `patience` ended one of its runs; for a cost, before it reached the target."""
    if target:
        entry.ended_early += any(map(target.is_cut_short, runs))
        return
    entry.ended_early += seed in entry.values and any(run.has_ended_early for run in runs)
    entry.is_cut_at_target |= any((run.early_end or {}).get("cause") == "stop_at" for run in runs)


def _add_labels(entry: Entry, seed: int | None, runs: Sequence[Run], score: Score, target: Target | None, x: X) -> None:
    """Add the reasons to doubt the value of a seed that counts."""
    require_one_clock(runs, x)
    entry.clock = clock_of(runs[0], x)
    entry.degraded_included += any(run.degraded for run in runs)
    caveats, marks = set[str](), set[str]()
    for run in runs:
        caveats.update(label for label in run.caveats if kind_of(label).affects & quantities(score.name))
        if target:
            marks.update(target.marks(run, x))
            if target.is_reached_unseen(run) and target.cost(run, x) == entry.values[seed]:
                entry.bound = "≤"
                entry.is_reached_at_once |= target.is_reached_at_once(run)
        elif x in TIMES and score.name in UNITS:
            marks.update(time_marks(run, x=x))
        elif x in TIMES:  # A score at a budget of time.
            marks.update(set(UNRANKED).intersection(time_marks(run, x=x)))
    if caveats:
        entry.caveats[seed] = sorted(caveats)
    if marks:
        entry.marks[seed] = sorted(marks)


def cost_entry(runs: Iterable[Run], target: Target, x: X) -> Entry:
    """Return the table entry for the steps, time or bytes that the runs of one configuration took to a target."""
    runs = list(runs)
    outcomes: dict[int, dict[str | None, Outcome]] = {at: {None: target.cost(run, x)} for at, run in enumerate(runs)}
    entry = _entry(outcomes, cost_named("steps_to_target", target, ""), is_cost=True)
    marks = {index: target.marks(run, x) for index, run in enumerate(runs) if index in entry.values}
    entry.marks = {index: labels for index, labels in marks.items() if labels}
    entry.bound = "≤" * any(target.is_reached_unseen(run) for at, run in enumerate(runs) if at in entry.values)
    return entry


def _outcomes(runs: Runs, score: Score, target: Target | None, x: X) -> Iterable[tuple[Cell, Any, Outcome]]:
    """Yield cell, seed and score of each run, or the reason why it has none."""
    for gap in runs.gaps:
        seed = int(gap[SEED]) if gap.get(SEED, "").isdecimal() else next((run.seed for run in runs), None)
        yield gap, seed, UNTUNED if isinstance(gap, Untuned) else MISSING
    absent = UNMEASURED if score.name in (*REJECTED, *PHASE_TIMES) else None  # Not every kind of run records these.
    for run, row in zip(runs, runs.rows(), strict=True):
        value = row.get(score.name, absent)
        found = (
            target.cost(run, x) if target else outcome(run, UNMEASURED if value is None and run.is_foreign else value)
        )
        yield runs.cell(run), run.seed, found


def _entry(seeds: Mapping[Any, Mapping[str | None, Outcome]], score: Score, is_cost: bool) -> Entry:
    every = dict.fromkeys(along for outcomes in seeds.values() for along in outcomes)
    filled = {seed: [outcomes.get(along, MISSING) for along in every] for seed, outcomes in seeds.items()}
    result = over_seeds(filled, score.lower_is_better)
    # A seed that may yet reach the target would raise the mean cost.
    is_censored = is_cost and any(result.lacking.get(reason) for reason in (UNREACHED, MISSING, STOPPED))
    shown = result.values and not is_censored
    mean, half = mean_and_half_width(list(result.values.values())) if shown else (None, None)
    counts: dict[str, Any] = {_COUNTS[reason]: count for reason, count in result.lacking.items()}

    def harm(along: str) -> tuple[int, float]:
        broken = sum(outcomes.get(along) in (DIVERGED, UNREACHED) for outcomes in seeds.values())
        return broken, sum(float(seeds[seed][along]) for seed in result.values) * (1 if score.lower_is_better else -1)

    worst_of = tuple(along for along in every if along is not None)
    worst = max(worst_of, key=harm, default="") if result.values or {DIVERGED, UNREACHED} & {*result.lacking} else ""
    counts["has_other_worst"] = bool(worst) and any(seeds[seed][worst] != each for seed, each in result.values.items())
    return Entry(mean, half, dict(result.values), worst_of=worst_of, worst=worst, **counts)


def mark_best(column: Sequence[Entry], score: Score, are_logs: bool = False) -> None:
    """Set `best` of the entries that no other beats, and `p_value` of those that can be tested against the best.

    Two entries are compared on the seeds that they share, by their means and by `paired_p`. If their seeds are not
    paired, all count, and the test is `welch_p`. The tests of a column get Holm's correction. A worst case that lacks
    a value of another is never best. Nothing is marked if an entry was not evaluated or was ended by `stop_at`,
    because that entry might be the best, or if the entries have different clocks or `unranked_marks`.
    """
    if has_different_clocks(column) or any(map(unranked_marks, column)):
        return
    most = len({value for entry in column for value in entry.met})
    able = [entry for entry in column if entry.may_win and len(entry.met) == most]
    own = [entry for entry in column if entry.program != FOREIGN]  # Another program's file need not have every score.
    if len(column) == 1 or any(entry.unmeasured or entry.is_cut_at_target for entry in own):
        return
    for entry in able:
        entry.best = not any(_beats(other, entry, score) for other in able)
    winners = [entry for entry in able if entry.best]
    if not winners:
        return
    # Of equal means, the one with most seeds allows most tests. The values decide the rest, and not the order of rows.
    top = max(winners, key=lambda entry: (entry.count, -(entry.half_width or 0.0), [*entry.values.values()]))
    tested = [(entry, p_value) for entry in able if entry is not top and (p_value := _test(top, entry)) is not None]
    for (entry, _), p_value in zip(tested, holm([p_value for _, p_value in tested]), strict=True):
        entry.p_value, entry.has_welch_test = p_value, not is_paired(top, entry)
        entry.may_be_far = _largest_gap(top, entry) > (math.log1p(TIE) if are_logs else TIE * abs(top.mean or 0.0))


def _largest_gap(first: Entry, second: Entry) -> float:
    """Return the far end of the 95% confidence interval of the difference between two entries that were tested."""
    if shared := _shared_seeds(first, second):
        mean, half_width = mean_and_half_width([first.values[seed] - second.values[seed] for seed in shared])
    else:
        ours, theirs = [*first.values.values()], [*second.values.values()]
        mean, half_width = fmean(ours) - fmean(theirs), welch_half_width(ours, theirs)
    return abs(mean) + (half_width or 0.0)


def has_different_clocks(entries: Iterable[Entry]) -> bool:
    """Return True if entries were measured on more than one clock."""
    return len({entry.clock for entry in entries} - {""}) > 1


def unranked_marks(entry: Entry) -> set[str]:
    """Return the reasons why the time on which an entry depends cannot be compared."""
    return set(UNRANKED).intersection(mark for marks in entry.marks.values() for mark in marks)


def speedup_bound(cost: Entry, base: Entry) -> str | None:
    """Return "≥" or "≤" if the speed-up over a baseline is a bound, "" if it is exact, and None if there is none."""
    if cost is base:
        return ""
    are_bounds = cost.is_reached_at_once and base.is_reached_at_once
    if cost.clock != base.clock or are_bounds or any(map(unranked_marks, (cost, base))):
        return None
    return "≥" if cost.is_reached_at_once else "≤" * base.is_reached_at_once


def is_paired(first: Entry, second: Entry) -> bool:
    """Return True if equal seeds gave two entries the same random draws."""
    return first.program == second.program != FOREIGN


def _shared_seeds(first: Entry, second: Entry) -> list[int | None]:
    return [seed for seed in first.values if seed in second.values] if is_paired(first, second) else []


def _beats(first: Entry, second: Entry, score: Score) -> bool:
    shared = _shared_seeds(first, second)
    ours, theirs = (fmean(entry.values[seed] for seed in shared or entry.values) for entry in (first, second))
    return not math.isclose(ours, theirs) and score.reaches(ours, theirs)


def _test(first: Entry, second: Entry) -> float | None:
    """Return the p-value of the difference between two entries; None if they have too few seeds."""
    if not is_paired(first, second):
        has_seeds = min(first.count, second.count) > 1
        return welch_p([*first.values.values()], [*second.values.values()]) if has_seeds else None
    shared = _shared_seeds(first, second)
    return paired_p(*([entry.values[seed] for seed in shared] for entry in (first, second))) if shared[1:] else None


def like_best_legend(entries: Iterable[Entry]) -> str:
    """Return the meaning of `LIKE_BEST`, with the test that these entries have had."""
    is_welch = {entry.has_welch_test for entry in entries if entry.p_value is not None} == {True}
    test = "Welch's" if is_welch else "paired"
    return f"{LIKE_BEST}: close, and not significantly worse ({test} t-test, Holm, 5%)."


def undecided_legend(names: Sequence[str]) -> list[str]:
    """Return the sentence on the entries that are `is_undecided`, given their names."""
    which = "; ".join(names) if len(names) <= _MOST_NAMED else f"{len(names)} entries"
    return [f"Too few seeds to tell from the best: {which}."] if names else []


def ranking_legend(columns: Iterable[Sequence[Entry]]) -> list[str]:
    """Return the sentences for a caption on comparisons that did not use the same seeds for all of a column."""
    pairs = [(top, entry) for column in columns for top in column if top.best for entry in column if entry.may_win]
    sentences = []
    if any(0 < len(_shared_seeds(top, entry)) < max(top.count, entry.count) for top, entry in pairs):
        sentences.append("Entries are compared on the seeds that they share.")
    if {entry.has_welch_test for _, entry in pairs if entry.p_value is not None} == {True, False}:
        sentences.append("Seeds of different programs are not paired, so their test is Welch's t-test.")
    return sentences
