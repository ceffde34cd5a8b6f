"""Tables of two axes: mean and 95 % interval over seeds, the best marked."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper._base.score import REJECTED, Score
from kuiper._base.score.names import VALIDATION, deciding_target, has_direction, stop_target
from kuiper.analysis import formats
from kuiper.analysis.budget import UNEQUAL_TIMES, Budget, largest_first
from kuiper.analysis.cells import ATTACK, ATTACKERS, CONDITIONS, SEED, axis_names, joined
from kuiper.analysis.clocks import TIMES, time_text
from kuiper.analysis.curves import average
from kuiper.analysis.entries import (
    LIKE_BEST,
    LIKE_BEST_LEGEND,
    UNITS,
    Entry,
    axis_of,
    cost_named,
    entries,
    mark_best,
    score_named,
)
from kuiper.analysis.formats import SECOND_LINE, Grid
from kuiper.analysis.labels import label_on
from kuiper.analysis.notes import quantities
from kuiper.analysis.outcomes import COSTS, TARGET_LOST, TOLERANCE, Target, parse_target
from kuiper.analysis.readout import LAST, Readout, read_at
from kuiper.analysis.runs import X
from kuiper.analysis.setup import SETUP, for_page, setup_table
from kuiper.analysis.speedup_grid import Means, SpeedupGrid
from kuiper.analysis.speedups import FIELDS, Speedup, speedups
from kuiper.analysis.study import Cell, Runs, notes_on
from kuiper.analysis.summary import default_target
from kuiper.analysis.tuning import Choice, choose
from kuiper.analysis.units import number, scale
from kuiper.errors import UsageError
from kuiper.record.atomic import write_bytes
from kuiper.results.caveats import counted_labels
from kuiper.results.display_names import DisplayNames
from kuiper.results.notes import ADVICE, as_note, first_few

if TYPE_CHECKING:
    import pandas

__all__ = ["Choice", "Entry", "Table", "choose", "save", "table", "text"]
Position = tuple[str, str]
"""The row and the column of an entry."""


@dataclass(repr=False)
class Table:
    """Scores along two axes.

    Attributes:
        rows, columns: names of the axes; several with a comma between them; columns is "" for a single column.
        row_values, column_values: in order.
        value: name of the score.
        score: its label, unit and direction.
        cells: entry at (row value, column value); absent where the comparison has none.
        notes: sentences that belong to the numbers.
        worst_over: the axis along which the worst counts; None without one.
    """

    rows: str
    columns: str
    row_values: list[str]
    column_values: list[str]
    value: str
    score: Score
    cells: dict[tuple[str, str], Entry] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    worst_over: str | None = None
    _row_parts: dict[str, tuple[str, ...]] = field(default_factory=dict)
    _column_parts: dict[str, tuple[str, ...]] = field(default_factory=dict)
    _baseline: Mapping[str, str] = field(default_factory=dict)
    _std: bool = False
    _names: DisplayNames = field(default_factory=DisplayNames)
    _time: str = ""
    _at: str = LAST
    _readout: str = ""
    _worst_axis: str = ""
    _unspent: dict[Position, float | None] = field(default_factory=dict)  # the most that a run left of a budget
    _bases: dict[Position, Entry | None] = field(default_factory=dict)  # the baseline of each entry
    _times: Table | None = None  # A table of all speed-ups holds the steps, and shows these two tables beside them.
    _scores: Table | None = None

    @property
    def _is_cost(self) -> bool:
        return self.value in COSTS or self.value in UNITS

    @property
    def _scale(self) -> tuple[float, str]:
        """The divisor of the numbers that are shown, and their unit."""
        least = min((entry.mean for entry in self.cells.values() if entry.mean), default=0.0)
        return scale(least, self.score.unit) if self._is_cost else (1.0, self.score.unit)

    @property
    def caption(self) -> str:
        """A sentence on the numbers, and one on the marks."""
        every = [entry for entry in self.cells.values() if entry.count]
        if not every:
            return "No seed is complete."
        counts = sorted({entry.count for entry in every if entry.mean is not None} or {every[0].count})
        worst = f", the worst over {self._names.words(self.worst_over)}" if self.worst_over else ""
        unit = f" ({self._scale[1]})" if self.score.unit else ""
        baseline = ", ".join(self._names.setting(*each) for each in self._baseline.items())
        speedup = f" In parentheses: the speed-up over {baseline}." if baseline else ""
        time = f" {self._time.capitalize()}." if self._time else ""
        readout = f" {self._readout}".rstrip()
        if self._worst_axis:
            readout += f" Entries name the {self._names.words(self._worst_axis)} that diverged or has the worst mean."
        said = f"{self.score.label[:1].upper()}{self.score.label[1:]}{unit}{worst}"
        if counts[-1] < 2:
            return f"{said}, one seed.{readout}{time}{speedup}{self._legend}"
        seeds = str(counts[0]) if len(counts) == 1 else f"{counts[0]} to {counts[-1]}"
        spread = "standard deviation" if self._std else "95% confidence interval"
        return f"{said}: mean ± {spread} over {seeds} seeds.{readout}{time}{speedup}{self._legend}"

    @property
    def _legend(self) -> str:
        """The meaning of the marks. It names a test only if one ran."""
        ranked = {column for (_, column), entry in self.cells.items() if entry.best}
        if not ranked:
            return ""
        others = {
            at: one for at, one in self.cells.items() if at[1] in ranked and one.mean is not None and not one.best
        }
        untested = [self.entry_name(*at) for at, entry in others.items() if entry.p_value is None]
        said = " Bold: the best of its column."
        if len(untested) < len(others):
            said += f" {LIKE_BEST_LEGEND}"
            said += f" Not tested: {'; '.join(untested)}." if untested else ""
        elif untested and any(entry.count > 1 for entry in self.cells.values()):
            said += " No significance test was possible."
        return said

    def entry_name(self, row: str, column: str) -> str:
        """Return the name of an entry in a sentence."""
        return " ".join([", ".join(self._row_text(row)), *self._column_text(column)])

    def _row_text(self, row: str) -> list[str]:
        """Return the values of a row as they are shown."""
        return [*map(self._names.value, axis_names(self.rows), self._row_parts.get(row, [row]))] or ["all runs"]

    def _column_text(self, column: str) -> list[str]:
        """Return the values of a column as they are shown; with their keys if there are several."""
        axes = axis_names(self.columns)
        return [
            *map(self._names.setting if axes[1:] else self._names.value, axes, self._column_parts.get(column, [column]))
        ]

    def records(self) -> list[dict[str, Any]]:
        """Return the entries as dicts, row by row, with their values on the axes."""
        return [
            {
                self.rows: row, **({self.columns: column} if self.columns else {}), "score": self.value,
                "mean": entry.mean, "half_width": entry.half_width, "seeds": entry.count, "best": entry.best,
                "missing": entry.missing, "failed": entry.failed, "diverged": entry.diverged,
                "degraded": entry.degraded, "degraded_included": entry.degraded_included,
                "ended_early": entry.ended_early,
                "caveats": ", ".join(counted_labels(entry.caveats.values(), entry.count)),
                "stopped": entry.stopped, "not_tuned": entry.not_tuned,
                **({"not_reached": entry.not_reached} if self.value in COSTS else {}),
                **({"std": entry.std} if self._std else {}), **({"speedup": entry.speedup} if self._baseline else {}),
                "p_value": entry.p_value, "marks": ", ".join(counted_labels(entry.marks.values(), entry.count)),
                **({} if self._at == LAST else {"at": self._at}),
                **({"worst": entry.worst, "untried": entry.untried} if self._worst_axis else {}),
                **({"before_budget": self._unspent.get((row, column))} if self._unspent else {}),
                **self._speedup_fields((row, column)),
            }
            for row in self.row_values for column in self.column_values
            if (entry := self.cells.get((row, column)))
        ]  # fmt: skip

    def _speedups(self, at: Position) -> list[Speedup]:
        times = self._times
        return speedups(self.cells[at], times.cells[at], self._bases.get(at), times._bases.get(at)) if times else []

    def _speedup_fields(self, at: Position) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for name, speedup in zip(FIELDS, self._speedups(at), strict=False):
            fields |= {"paired_seeds": speedup.logs.count, **speedup.record(name)}
        for name, other in (("time", self._times), ("at", self._scores)):
            if other:
                fields |= {f"{name}_mean": other.cells[at].mean, f"{name}_half_width": other.cells[at].half_width}
        return fields

    def frame(self) -> pandas.DataFrame:
        """Return `records` as a DataFrame."""
        import pandas

        return pandas.DataFrame(self.records())

    def entry_text(self, entry: Entry | None) -> str:
        """Return an entry as text: `91.25 ± 0.30`, `91.25 ± 0.30 (1 of 3 failed)`, `diverged`."""
        if entry is None:
            return "–"
        if entry.mean is None:
            return entry.remark
        spread = entry.std if self._std else entry.half_width
        if self._is_cost:
            numbers = [number(each / self._scale[0]) for each in (entry.mean, spread) if each is not None]
        else:
            form = self.score.form if self.score.unit == "%" else ".2g"
            numbers = [f"{entry.mean:{self.score.form}}", *([] if spread is None else [f"{spread:{form}}"])]
        speedup = "" if entry.speedup is None else f"{entry.speedup:{'.1f' if entry.speedup >= 0.1 else '.1g'}}×"
        remarks = "; ".join(filter(None, [speedup, entry.remark]))
        return " ± ".join(numbers) + (f" ({remarks})" if remarks else "")

    def _repr_markdown_(self) -> str:
        """Return the table for a notebook."""
        return text(self, "md")

    def __repr__(self) -> str:
        return text(self, "md")


class _SetupTable(Table):
    """The conditions of each configuration. It has no `cells`; `records` has its values."""

    def __init__(self, runs: Runs) -> None:
        self.grid, by_method, self._records = setup_table(choose(runs)[0])
        header, keys = by_method.header, by_method.keys
        names = [", ".join(text for text, _ in row[:keys]) for row in by_method.rows]
        super().__init__(",".join(header[:keys]), "", names, [*header[keys:]], SETUP, runs[0].score)
        self.notes = [*self.grid.notes]

    @property
    def caption(self) -> str:
        return self.grid.caption

    def records(self) -> list[dict[str, Any]]:
        return self._records


def table(
    runs: Runs,
    rows: str | None = None,
    columns: str | None = None,
    value: str | None = None,
    worst_over: str | None = None,
    *,
    target: float | str | Target | None = None,
    baseline: Mapping[str, str | float] | None = None,
    std: bool = False,
    at: str | Budget = LAST,
) -> Table:
    """Tabulate a score, or the cost of reaching a target, over seeds.

    A study that is tuned is tabulated at the chosen values (see `choose`), unless the tuned axis is in the table.
    If its cells with zero attackers ran once for all attacks, the default is the worst attack per number of attackers.

    Args:
        rows, columns: axes, or several with a comma between them. Without rows, all that columns does not have; without
            columns, what methods are compared under, such as the attack; "" for a single column.
        value: a column of `Runs.summary`, or steps_to_target, rounds_to_target, time_to_target or bytes_to_target.
            None: the leading score, or steps_to_target if there is a target or a baseline.
            setup: the measured conditions of each configuration; the other arguments do not apply.
        worst_over: an axis; for each seed only the worst run along it counts. If it is the axis of the columns, these
            stay, and the worst case becomes one more column.
        target: of the leading score, in percent for an accuracy. None: that of the runs' `stop_at`, or else nearly the
            best.
        baseline: {axis: value}. Each cost gets its speed-up over the entry with these values and otherwise its own.
            Without `value`, the table shows the speed-ups in steps, in time per step and in time.
        std: show the standard deviation in place of the confidence interval.
        at: the evaluation that gives each run's score: last, last:K for the mean of the last K, or the one with the
            best primary metric on the validation set (best_validation) or on the test set (best). time:T and bytes:B
            take the last one within a budget, such as time:2h or bytes:15MB.

    Raises:
        UsageError: there is no such axis or score, or the runs differ in an axis that the table does not have.
    """
    if not isinstance(runs, Runs):
        raise UsageError(f"{runs!r} are no runs", "load them first: table(load('NAME'))")
    if not len(runs):
        raise UsageError("there is no run to tabulate", "load a job or a study that has begun")
    for name, given in (("rows", rows), ("columns", columns), ("value", value), ("worst_over", worst_over)):
        if not isinstance(given, str | None):
            raise UsageError(f"{name} is {given!r}, and must be a string", "write a name; for several axes, 'a,b'")
    if value == SETUP:
        if rows or columns or worst_over or baseline or target is not None:
            raise UsageError("the set-up table has a row for each configuration", "leave out axes, target and baseline")
        return _SetupTable(runs)
    if not isinstance(baseline, Mapping | None):
        raise UsageError(f"baseline is {baseline!r}, and must be a dict", "write baseline={'algorithm': 'fedavg'}")
    if not isinstance(target, Target | None):
        target = Target(runs.score, parse_target(target, runs.score, "target="))
    if baseline and value is None:
        steps, times = (
            table(runs, rows, columns, cost, worst_over, target=target, baseline=baseline, std=std)
            for cost in ("steps_to_target", "time_to_target")
        )
        scores = None if at == LAST else table(runs, steps.rows, steps.columns, None, worst_over, std=std, at=at)
        every = dict.fromkeys([*steps.notes, *times.notes, *(scores.notes if scores else ())])
        return replace(steps, notes=[*every], _times=times, _scores=scores, _at=str(at))
    if worst_over and worst_over == columns:
        part = partial(table, runs, value=value, target=target, baseline=baseline, std=std, at=at)
        each = part(rows, columns)
        return with_worst(each, part(each.rows, "", worst_over=worst_over))
    value = value or ("steps_to_target" if target is not None else runs.score.name)
    if value not in COSTS and (target is not None or (baseline and value not in UNITS)):
        raise UsageError(
            f"{value} has no {'speed-up' if baseline else 'target'}", f"tabulate one of {', '.join(COSTS)}"
        )
    asked = {axis for names in (rows, columns) for axis in axis_names(names)}
    for axis in (*asked, *filter(None, [worst_over])):
        runs.check_axis(axis)
    if worst_over in (SEED, *asked):
        raise UsageError(
            f"cannot take the worst over {worst_over}, which the table {'averages' if worst_over == SEED else 'shows'}",
            "name a setting that is not in the table, or the only axis of its columns",
        )
    if runs.tune and runs.tune["over"] not in (worst_over, *asked):
        runs, _ = choose(runs)
    runs = runs.without_chosen([worst_over, *asked, *(baseline or ())])
    if runs.has_merged_cells and (rows, columns, worst_over, baseline or None) == (None,) * 4:
        worst_over = worst_case_axis(runs) if runs.axes[ATTACKERS][1:] else None
    free = [axis for axis, values in runs.axes.items() if len(values) > 1 and axis not in (SEED, worst_over, *asked)]
    if runs.has_merged_cells:  # An axis that advances together with the attackers, such as f, needs no rows.
        free = [axis for axis in free if axis == ATTACKERS or not runs.is_bound(axis, [ATTACKERS])]
    if columns is None:
        others = free if rows else free[1:]  # a single axis is that of the rows
        # An axis that the rows determine would give a diagonal table, in which no two rows are compared.
        crossed = [axis for axis in others if not runs.is_bound(axis, axis_names(rows) or set(free) - {axis})]
        # Likewise, a method that is alone in its column is compared with no other.
        crossed = [axis for axis in crossed if rows or not runs.has_lone_value(axis, set(free) - {axis})]
        columns = next((axis for axis in CONDITIONS if axis in free and others), crossed[-1] if crossed else "")
        free = [axis for axis in free if axis != columns]
        if rows and not columns:
            rows = ",".join([rows, *free])
    if rows is None:
        rows = ",".join(free) or next(
            (axis for axis in runs.axes if axis not in (SEED, worst_over, *axis_names(columns))), ""
        )
    if twice := set(axis_names(rows)) & set(axis_names(columns)):
        raise UsageError(f"{min(twice)} is in both the rows and the columns", "name it only once")
    central_dp = any("noise_multiplier" in run.evaluations[-1] for run in runs if run.evaluations)
    goal = (target or target_of(runs)) if value in COSTS else None
    score = cost_named(value, goal, runs[0].unit) if goal else score_named(value, runs.score, central_dp)
    readout = read_at(runs, value, at)
    found = entries(readout.runs, lambda cell: (joined(cell, rows), joined(cell, columns)), score, worst_over, goal)
    row_parts, column_parts = (combinations(runs, axes, runs.skipped) for axes in (rows, columns))
    budget = readout.budget
    x = budget.x if budget else axis_of(value, runs)
    applies = {
        "disturbed": budget or any(entry.marks for entry in found.values()),
        "different clocks": x is not X.WALL,
        UNEQUAL_TIMES: not (budget or goal),
    }
    notes: list[str] = [note for note in notes_on(runs, quantities(value, x)) if applies.get(note.code, True)]
    if any(TARGET_LOST in labels for entry in found.values() for labels in entry.marks.values()):
        notes.append(f"Target lost: the last score misses the target by more than {TOLERANCE:.0%} of its value.")
    if worst_over and worst_over in runs._tuned_per:
        notes.append(
            f"Each {runs.display_names.words(worst_over)} was tuned separately, so the worst case is optimistic."
        )
    if runs.skipped:
        notes.append("Jobs with more attackers than their aggregator tolerates were skipped.")
    if any(entry.degraded for entry in found.values()):
        notes.append("Degraded runs lost nodes and are left out of the means.")
    if goal:
        notes += goal.notes(runs)
    elif (at == LAST or budget) and any(entry.ended_early for entry in found.values()):
        notes.append("Runs that ended early have the score of the evaluation at which stop_at or patience ended them.")
    if score.name in REJECTED and any(entry.unmeasured for entry in found.values()):
        notes.append(
            "Not evaluated: the aggregator has no weights to show whom it rejects, as with median, "
            "or the run has no nodes of the kind that this rate counts."
        )
    if not (score.lower_is_better or has_direction(score.name, runs.score)):
        notes.append(f"It is not known whether a higher {score.name} is better; this table assumes so.")
    made = Table(
        rows, columns, [*row_parts], [*column_parts], score.name, score, found, notes, worst_over,
        _row_parts=row_parts, _column_parts=column_parts, _std=std, _names=runs.display_names,
        _time=time_text(runs, x) if x in TIMES else "", _at=str(at), _readout=readout.text,
        _worst_axis=worst_over or "",
    )  # fmt: skip
    names, nodes = made._names, {run.config["conf"].get("num_workers") for run in runs}
    if worst_over and columns == ATTACKERS and len(nodes) == 1 and (n := nodes.pop()):
        shares = {(columns, each): f"{each} ({100 * int(each) / n:.3g}%)" for each in column_parts if each.isdecimal()}
        made._names = DisplayNames({columns: "attackers", **names.labels}, {**names.spelled, **shares})
    _add_readout(made, readout)
    tried = {each for entry in found.values() for each in entry.worst_of}
    for entry in found.values():
        entry.untried = len(tried) - len(entry.worst_of) if entry.worst_of else 0
    if baseline:
        _add_speedups(made, runs, {axis: label_on(runs.axes.get(axis, ()), each) for axis, each in baseline.items()})
    for column in made.column_values:
        there = {row: found[row, column] for row in made.row_values if (row, column) in found}
        mark_best(list(there.values()), score)
        most = len({value for entry in there.values() for value in entry.met})
        notes += [
            f"{made.entry_name(row, column)} was run with {names.key(worst_over or '')} "
            f"{' and '.join(names.value(worst_over or '', each) for each in entry.met)} only, "
            "and is not compared in that column."
            for row, entry in there.items()
            if len(entry.met) < most
        ]
    return made


def _add_readout(made: Table, readout: Readout) -> None:
    """Add the notes of `at`, and how far before a budget the scores of each entry were measured."""
    if budget := readout.budget:
        made._unspent = dict.fromkeys(made.cells)
        gaps: dict[str, float] = {}
        ends: dict[str, float] = {}
        for run in (run for run in readout.runs if run.folder in readout.unspent):
            cell = readout.runs.cell(run)
            at = joined(cell, made.rows), joined(cell, made.columns)
            made._unspent[at] = max(made._unspent[at] or 0.0, readout.unspent[run.folder])
            if gap := readout.unspent[run.folder]:
                name, end = made.entry_name(*at), run.along(budget.x)[-1]
                amounts, amount = (ends, end) if end < budget.amount else (gaps, gap)
                amounts[name] = max(amounts.get(name, 0.0), amount)
        if ends:
            made.notes.append(f"Runs ended within the budget, after at most {largest_first(ends, budget.text)}.")
        if gaps:
            made.notes.append(
                f"The scores were measured before the budget was spent, by up to {largest_first(gaps, budget.text)}."
            )
        cut = [made.entry_name(*at) for at, entry in made.cells.items() if entry._cut_at_target]
        if cut and made.row_values[1:]:
            made.notes.append(
                f"stop_at ended runs of {first_few(cut)} within the budget, so their column is not ranked. "
                "Choose a smaller budget, or run without stop_at."
            )
    made.notes += readout.notes


def worst_case_axis(runs: Runs) -> str | None:
    """Return the axis of the attacks if there are several, and they were not tuned separately."""
    return ATTACK if runs.axes.get(ATTACK, ())[1:] and ATTACK not in runs._tuned_per else None


def with_worst(made: Table, worst: Table) -> Table:
    """Return a table with the worst case over its columns, the only column of `worst`, as its last column."""
    name = "worst of all" if "worst" in made.column_values else "worst"
    note = f"The last column takes each seed's worst {made._names.words(made.columns)}, and averages over the seeds."
    return replace(
        made,
        column_values=[*made.column_values, name],
        cells=made.cells | {(row, name): entry for (row, _), entry in worst.cells.items()},
        notes=list(dict.fromkeys([*made.notes, *worst.notes, note])),
        _worst_axis=made.columns,
        _bases=made._bases | {(row, name): base for (row, _), base in worst._bases.items()},
        _unspent=made._unspent | {(row, name): gap for (row, _), gap in worst._unspent.items()},
    )


def target_of(runs: Runs, value: float | None = None) -> Target:
    """Return a target of the runs' leading score; without a value, that of `stop_at`, or else nearly the best."""
    if value is None:
        if stated := stated_target(runs):
            return stated
        value = default_target(curves) if (curves := average(runs)) else 0.0
    return Target(runs.score, value)


def stated_target(runs: Runs) -> Target | None:
    """Return the target that `stop_at` sets for all runs. Of several, that of the primary metric comes first."""
    primary, found = runs.score, set()
    for stop_at in (run.config["conf"].get("stop_at") or {} for run in runs if run.rounds):
        value = stop_target(stop_at, primary.name, primary)
        by = next((name for name in stop_at if name.startswith(VALIDATION)), primary.name)
        found.add(deciding_target(stop_at, by, primary) if value is None else (primary.name, value))
    shared = found.pop() if len(found) == 1 else None
    return Target(score_named(shared[0], primary), shared[1]) if shared else None


def _add_speedups(made: Table, runs: Runs, baseline: Mapping[str, str]) -> None:
    """Compare each entry with the one that has the baseline's values, and its own on the other axes."""
    runs.where(baseline)  # refuses unknown axes and values
    if outside := baseline.keys() - {*axis_names(made.rows), *axis_names(made.columns)}:
        raise UsageError(f"the baseline's {min(outside)} is no axis of the table", "add it to the rows or columns")
    made._baseline = baseline
    # Tuned keys, and settings that only follow the method, may differ between an entry and its baseline.
    shown = axis_names(f"{made.rows},{made.columns}")
    following = {
        axis
        for axis in set(shown) - {*baseline, *CONDITIONS}
        if runs.is_bound(axis, set(shown) - set(runs.chosen_axes) if axis in runs.chosen_axes else baseline)
    }
    equal = ",".join(axis for axis in shown if axis not in following)
    by_values = {
        joined(cell, equal): made.cells.get((joined(cell, made.rows), joined(cell, made.columns)))
        for cell in map(runs.cell, runs)
    }
    for cell in (*map(runs.cell, runs), *runs.gaps):
        at = joined(cell, made.rows), joined(cell, made.columns)
        entry, base = made.cells.get(at), by_values.get(joined({**cell, **baseline}, equal))
        made._bases[at] = base
        if entry and entry.mean and base and base.mean:
            entry.speedup = base.mean / entry.mean
    if any(entry.mean is not None and entry.speedup is None for entry in made.cells.values()):
        made.notes.append("An entry has no speed-up if its baseline has no value, or if either is zero.")


def as_grid(made: Table) -> Grid:
    """Return a table as texts. Each axis of the rows has a column, and a second axis of the columns a second header."""
    if made._times:
        return _speedup_grid(made, made._times)
    row_axes, column_axes = ([*map(made._names.key, axis_names(axes))] for axes in (made.rows, made.columns))
    keys, columns = row_axes or [""], [*map(made._column_text, made.column_values)]
    header = [each[-1] for each in columns] if column_axes else [made.score.label]
    above = [*[""] * len(keys), *(", ".join(each[:-1]) for each in columns)] if column_axes[1:] else []
    if len(column_axes) == 1:
        keys[-1] += f" \\ {column_axes[0]}"
    rows = []
    for row in made.row_values:
        found = [made.cells.get((row, column)) for column in made.column_values]
        texts = [(_marked(made, one), one.best) if one else (made.entry_text(one), False) for one in found]
        rows.append([*((name, False) for name in made._row_text(row)), *texts])
    return Grid([*keys, *header], rows, made.caption, made.notes, len(keys), above)


def _speedup_grid(steps: Table, times: Table) -> Grid:
    names, scores = steps._names, steps._scores
    order = [(row, column) for column in steps.column_values for row in steps.row_values]
    order = [at for at in order if at in steps.cells]

    def means(made: Table, sentence: str = "") -> Means:
        return Means([made.cells[at] for at in order], made.score, made._scale[1], partial(_marked, made), sentence)

    return SpeedupGrid(
        keys=[*map(names.key, axis_names(steps.columns)), *map(names.key, axis_names(steps.rows) or [""])],
        names=[[*steps._column_text(column), *steps._row_text(row)] for row, column in order],
        bases=[steps._bases.get(at) for at in order],
        speedups=[steps._speedups(at) for at in order],
        steps=means(steps),
        times=means(times, f"{times._time.capitalize()}."),
        scores=means(scores, scores._readout) if scores else None,
        baseline=", ".join(names.setting(*each) for each in steps._baseline.items()),
        worst_over=names.words(steps._worst_axis) if steps._worst_axis else "",
        std=steps._std,
    ).with_notes(steps.notes)


def _marked(made: Table, entry: Entry) -> str:
    worst = f"{SECOND_LINE}under {made._names.setting(made._worst_axis, entry.worst)}" if entry.worst else ""
    worst += " and others" if entry._has_other_worst else ""
    return made.entry_text(entry) + (LIKE_BEST if entry.like_best else "") + worst


def text(table: Table, form: str, label: str = "") -> str:
    """Return a table as text.

    Args:
        form: md, latex, or csv: the entries as `Table.records` has them, in full precision.
        label: for `\\ref`, in LaTeX.

    Raises:
        UsageError: it is none of them.
    """
    if form == "csv":
        return formats.comma_separated(table.records())
    if form not in ("md", "latex"):
        raise UsageError(f"{form!r} is no format of a table", "choose md, latex or csv; parquet is written to a file")
    grid = table.grid if isinstance(table, _SetupTable) else as_grid(table)
    if form == "md":
        return formats.markdown(grid)
    grid = for_page(grid) if isinstance(table, _SetupTable) else grid
    advice = [note for note in grid.notes if as_note(note).level == ADVICE]
    return formats.latex(replace(grid, notes=[note for note in grid.notes if note not in advice]), label, advice)


def save(table: Table, path: str | Path) -> None:
    """Write a table to a file: .md, .tex, .csv or .parquet. The LaTeX label of `rules.tex` is `tab:rules`.

    Raises:
        UsageError: the file has another ending, or pyarrow, which parquet needs, is not installed.
        RecordError: it cannot be written.
    """
    path = Path(path)
    form = {".md": "md", ".tex": "latex", ".csv": "csv", ".parquet": "parquet"}.get(path.suffix)
    if form is None:
        raise UsageError(
            f"{path}: a table is not written as {path.suffix!r}", "end its name in .md, .tex, .csv or .parquet"
        )
    write_table(table, path, form)


def write_table(table: Table, path: Path, form: str) -> None:
    """Write a table as md, latex, csv or parquet."""
    write_bytes(path, parquet(table.frame()) if form == "parquet" else text(table, form, f"tab:{path.stem}").encode())


def parquet(frame: pandas.DataFrame) -> bytes:
    """Return a DataFrame as the content of a Parquet file.

    Raises:
        UsageError: pyarrow is not installed.
    """
    try:
        import pyarrow  # noqa: F401
    except ImportError as error:
        raise UsageError("parquet needs pyarrow", "pip install pyarrow, or write .csv") from error
    content: bytes = frame.to_parquet(None, engine="pyarrow", index=False)
    return content


def combinations(runs: Runs, axes: str, more: Sequence[Cell] = ()) -> dict[str, tuple[str, ...]]:
    """Return the values that runs, gaps and more cells have on some axes, by their text, sorted by axis."""
    names = axis_names(axes)
    cells: list[Cell] = [*map(runs.cell, runs), *runs.gaps, *(cell for cell in more if cell.keys() >= {*names})]
    cells.sort(key=lambda cell: [runs.position(name, cell[name]) for name in names if name in cell])
    return {joined(cell, axes): tuple(cell.get(name, "") for name in names) for cell in cells}
