"""The result of a comparison, as records and as texts."""

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING, Any

from kuiper._base.score import Score
from kuiper.analysis.cells import axis_names
from kuiper.analysis.comparison.arrange import Arrangement, Position
from kuiper.analysis.entries import (
    LIKE_BEST,
    UNITS,
    Entry,
    has_different_clocks,
    like_best_legend,
    ranking_legend,
    undecided_legend,
)
from kuiper.analysis.formats import SECOND_LINE, Grid, Row, markdown
from kuiper.analysis.headline import capitalised
from kuiper.analysis.outcomes import COSTS, Target
from kuiper.analysis.readout import LAST
from kuiper.analysis.units import Unit
from kuiper.results.caveats import counted_labels
from kuiper.results.notes import Note
from kuiper.results.phases import PHASE_TIMES

if TYPE_CHECKING:
    import pandas


@dataclass(repr=False)
class Table:
    """Scores along two axes.

    Attributes:
        rows, columns: names of the axes; several with a comma between them; columns is "" for a single column.
        row_values, column_values: in order.
        value: name of the score.
        score: its label, unit and direction.
        cells: entry at (row value, column value); absent where the comparison has none.
        notes: statements that belong to the numbers. `str(note)` is the text of one.
        worst_over: the axis along which the worst counts; None without one.
    """

    rows: str
    columns: str
    row_values: list[str]
    column_values: list[str]
    value: str
    score: Score
    cells: dict[tuple[str, str], Entry] = field(default_factory=dict)
    notes: list[Note] = field(default_factory=list)
    worst_over: str | None = None
    _: KW_ONLY
    arrangement: Arrangement = field(default_factory=Arrangement)
    bases: Mapping[Position, Position] = field(default_factory=dict)
    unspent: Mapping[Position, float | None] = field(default_factory=dict)
    targets: Mapping[Position, str] = field(default_factory=dict)
    target: Target | None = None
    std: bool = False
    decimals: int | None = None
    at: str = LAST
    readout_sentence: str = ""
    time_sentence: str = ""

    @property
    def unit(self) -> Unit:
        """The unit in which all entries are shown."""
        if not self._is_cost:
            return Unit(self.score.unit)
        if self.value in PHASE_TIMES:
            return Unit("ms", 1e-3)
        return Unit.of((entry.mean for entry in self.cells.values()), self.score.unit)

    @property
    def spread_name(self) -> str:
        """The meaning of the number after `±`."""
        return "standard deviation" if self.std else "95% CI"

    @property
    def caption(self) -> str:
        """A sentence on the numbers, and one on the marks."""
        return caption_of([self])

    @property
    def heading(self) -> str:
        """The value in a word or two, with its unit. The target of a cost is left out."""
        label = self.score.label.partition(" to ")[0] if self.value in COSTS else self.score.label
        return label + self.in_unit

    @property
    def in_unit(self) -> str:
        """The unit in parentheses, to follow a label; "" without one."""
        return f" ({self.unit.name})" if self.score.unit else ""

    def records(self) -> list[dict[str, Any]]:
        """Return the entries as dicts, row by row, with their values on the axes."""
        positions = [(row, column) for row in self.row_values for column in self.column_values]
        return [self.record(position) for position in positions if position in self.cells]

    def record(self, position: Position) -> dict[str, Any]:
        """Return one item of `records`. The order of its fields is that of released CSV files."""
        entry, (row, column) = self.cells[position], position
        record: dict[str, Any] = {self.rows: row, self.columns: column} if self.columns else {self.rows: row}
        record |= {
            "score": self.value, "mean": entry.mean, "half_width": entry.half_width, "seeds": entry.count,
            "best": entry.best, "missing": entry.missing, "failed": entry.failed, "diverged": entry.diverged,
            "degraded": entry.degraded, "degraded_included": entry.degraded_included, "ended_early": entry.ended_early,
            "caveats": ", ".join(counted_labels(entry.caveats.values(), entry.count)),
            "stopped": entry.stopped, "not_tuned": entry.not_tuned,
        }  # fmt: skip
        if self.value in COSTS:
            record["not_reached"] = entry.not_reached
        if self.std:
            record["std"] = entry.std
        if self.arrangement.baseline:
            record["speedup"] = entry.speedup
        record |= {"p_value": entry.p_value, "marks": ", ".join(counted_labels(entry.marks.values(), entry.count))}
        if self.at != LAST:
            record["at"] = self.at
        if self.arrangement.worst_over:
            record |= {"worst": entry.worst, "untried": entry.untried}
        if self.unspent:
            record["before_budget"] = self.unspent.get(position)
        if self.targets:
            record["target"] = self.targets.get(position)
        elif self.target:
            record["target"] = f"{self.target.value:g}{self.target.score.unit}"
        if has_different_clocks(self.cells.values()):
            record["clock"] = entry.clock
        if any(each.bound for each in self.cells.values()):
            record |= {"bound": entry.bound} | ({"speedup_bound": entry.speedup_bound} if self.bases else {})
        return record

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
        text = entry.bound + self._numbers(entry.mean, entry.std if self.std else entry.half_width)
        remarks = [*filter(None, [entry.clock * has_different_clocks(self.cells.values()), entry.remark])]
        if entry.speedup is not None:
            form = ".1f" if entry.speedup >= 0.1 else ".1g"
            remarks.insert(0, f"{entry.speedup_bound}{entry.speedup:{form}}×")
        return f"{text} ({'; '.join(remarks)})" if remarks else text

    def marked_text(self, entry: Entry) -> str:
        """Return `entry_text` with the mark of the significance test, and the worst case in a second line."""
        text = self.entry_text(entry) + (LIKE_BEST if entry.like_best else "")
        if entry.worst:
            worst = self.arrangement.names.setting(self.arrangement.worst_over or "", entry.worst)
            text += f"{SECOND_LINE}under {worst}"
        return f"{text} and others" if entry.has_other_worst else text

    def grid(self) -> Grid:
        """Return the table as texts. Each axis of the rows has a column, and a second axis of the columns a header."""
        names = self.arrangement.names
        keys = [*map(names.key, axis_names(self.rows))] or [""]
        column_axes = axis_names(self.columns)
        columns = [*map(self.arrangement.column_text, self.column_values)]
        header = [values[-1] for values in columns] if column_axes else [self.score.label + self.in_unit]
        header = [*map(self.with_target, header, self.column_values)]
        above, across = [], ""
        if len(column_axes) == 1:
            across = names.key(column_axes[0])
            keys[-1] += f" \\ {across}"
        elif column_axes:
            above = [""] * len(keys) + [", ".join(values[:-1]) for values in columns]
        rows = [*map(self._row, self.row_values)]
        return Grid([*keys, *header], rows, self.caption, self.notes, len(keys), above, across=across)

    def with_target(self, heading: str, column: str) -> str:
        """Return a heading with the target of its column, if the columns have different ones."""
        target = self._target_of(column)
        return f"{heading} (target {target})".lstrip() if target else heading

    def cell_text(self, row: str, column: str) -> tuple[str, bool]:
        """Return an entry as text, with its target unless the heading has it, and whether it is bold."""
        if (entry := self.cells.get((row, column))) is None:
            return self.entry_text(None), False
        text, target = self.marked_text(entry), self.targets.get((row, column))
        if target and not self._target_of(column):
            text += f" (target {target})"
        return text, entry.best

    def __repr__(self) -> str:
        return markdown(self.grid())

    _repr_markdown_ = __repr__  # for a notebook

    @property
    def _is_cost(self) -> bool:
        return self.value in COSTS or self.value in UNITS

    def _target_of(self, column: str) -> str:
        targets = {text for (_, own), text in self.targets.items() if own == column}
        return targets.pop() if len(targets) == 1 else ""

    def _numbers(self, mean: float, spread: float | None) -> str:
        if self.decimals is not None:
            return " ± ".join(self.unit.number(each, self.decimals) for each in (mean, spread) if each is not None)
        if self._is_cost and spread is None:
            return self.unit.number(mean)
        if self._is_cost and spread is not None:
            decimals = self.unit.decimals(entry.mean for entry in self.cells.values())
            return " ± ".join(f"{each / self.unit.size:,.{decimals}f}" for each in (mean, spread))
        text = f"{mean:{self.score.form}}"
        spread_form = self.score.form if self.score.unit == "%" else ".2g"
        return text if spread is None else f"{text} ± {spread:{spread_form}}"

    def _row(self, row: str) -> Row:
        texts = [(name, False) for name in self.arrangement.row_text(row)]
        return [*texts, *(self.cell_text(row, column) for column in self.column_values)]


def caption_of(tables: Sequence[Table], with_marks: bool = True) -> str:
    """Return the caption of one table, or of several with the same axes that are shown as one."""
    entries = [entry for table in tables for entry in table.cells.values() if entry.count]
    if not entries:
        return "No seed is complete."
    sentences = [f"{_subject(tables)}{_seeds(entries, tables[0].spread_name)}."]
    sentences += [table.readout_sentence for table in tables]
    sentences += [table.time_sentence for table in tables]
    for name in filter(None, (table.arrangement.baseline_name for table in tables)):
        sentences.append(f"In parentheses: the speed-up over {name}.")
    sentences += _legend(tables) if with_marks else []
    return " ".join(filter(None, dict.fromkeys(sentences)))


def _subject(tables: Sequence[Table]) -> str:
    costs = [table for table in tables if table.value in COSTS and tables[1:]]
    parts = [table.score.label + table.in_unit for table in tables if not (costs and table.value in COSTS)]
    if costs:
        targets = " and ".join(dict.fromkeys(str(table.target) for table in costs))
        parts.append(f"{' and '.join(dict.fromkeys(table.heading for table in costs))} to {targets}")
    subject = capitalised("; ".join(parts))
    if worst_over := tables[0].worst_over:
        subject += f", worst {tables[0].arrangement.names.words(worst_over)}"
    return subject


def _seeds(counted: Sequence[Entry], spread_name: str) -> str:
    counts = [entry.count for entry in counted if entry.mean is not None] or [counted[0].count]
    least, most = min(counts), max(counts)
    if most < 2:
        return ", one seed"
    seeds = str(most) if least == most else f"{least} to {most}"
    return f": mean ± {spread_name} over {seeds} seeds"


def _legend(tables: Sequence[Table]) -> list[str]:
    """Return the meaning of the marks. It names a test only if one ran."""
    entries = [entry for table in tables for entry in table.cells.values()]
    if not any(entry.best for entry in entries):
        return []
    others, columns, undecided = [], [], []
    for table in tables:
        ranked = {column for (_, column), entry in table.cells.items() if entry.best}
        columns += [[entry for at, entry in table.cells.items() if at[1] == column] for column in ranked]
        for (row, column), entry in table.cells.items():
            if column in ranked and entry.mean is not None and not entry.best:
                others.append((name := table.arrangement.entry_name(row, column), entry))
                undecided += [f"{name} in {table.heading}" if tables[1:] else name] * entry.is_undecided
    on_test = _test_legend(others, any(entry.count > 1 for entry in entries))
    return ["Bold: best.", *on_test, *undecided_legend(undecided), *ranking_legend(columns)]


def _test_legend(others: Sequence[tuple[str, Entry]], has_seeds: bool) -> list[str]:
    untested = [name for name, entry in others if entry.p_value is None]
    entries = [entry for _, entry in others]
    legend = [like_best_legend(entries)] if any(entry.like_best for entry in entries) else []
    if not untested:
        return legend
    if len(untested) < len(others):
        return [*legend, f"Not tested: {'; '.join(dict.fromkeys(untested))}."]
    return ["No significance test was possible."] if has_seeds else []
