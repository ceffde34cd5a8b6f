"""Tables of two axes: mean and 95 % interval over seeds, the best marked."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper._base.score import REJECTED, Score
from kuiper.analysis import formats
from kuiper.analysis.cells import SEED
from kuiper.analysis.entries import Entry, entries, mark_best, score_named
from kuiper.analysis.groups import caveat_notes
from kuiper.analysis.study import Cell, Runs
from kuiper.analysis.tuning import Choice, choose
from kuiper.errors import UsageError
from kuiper.files.caveats import counted_labels
from kuiper.record.atomic import write_bytes

if TYPE_CHECKING:
    import pandas

__all__ = ["Choice", "Entry", "Table", "choose", "save", "table", "text"]

CONDITIONS = ("attack", "num_byzantine", "f", "dataset", "partition", "devices")
"""Axes that methods are compared under, which stand in the columns unless said otherwise."""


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

    @property
    def caption(self) -> str:
        """A sentence on the numbers, and one on the marks."""
        every = [entry for entry in self.cells.values() if entry.count]
        if not every:
            return "No run has a score yet."
        counts = sorted({entry.count for entry in every})
        worst = f", the worst over {self.worst_over}" if self.worst_over else ""
        unit = f" ({self.score.unit})" if self.score.unit else ""
        said = f"{self.score.label[:1].upper()}{self.score.label[1:]}{unit}{worst}"
        if counts[-1] < 2:
            return f"{said}, one seed." + (" Bold: the best of its column." if self._marked else "")
        seeds = str(counts[0]) if len(counts) == 1 else f"{counts[0]} to {counts[-1]}"
        marked = "" if not self._marked else (
            " Bold: the best of its column, and those with no significant difference from it"
            " (paired t-test over the seeds, Holm-corrected, 5%)."
        )  # fmt: skip
        return f"{said}: mean ± 95% confidence interval over {seeds} seeds.{marked}"

    @property
    def _marked(self) -> bool:
        return any(entry.best for entry in self.cells.values())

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
            }
            for row in self.row_values for column in self.column_values
            if (entry := self.cells.get((row, column)))
        ]  # fmt: skip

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
        form = self.score.form if self.score.unit == "%" else ".2g"
        half = "" if entry.half_width is None else f" ± {entry.half_width:{form}}"
        return f"{entry.mean:{self.score.form}}{half}" + (f" ({entry.remark})" if entry.remark else "")

    def _repr_markdown_(self) -> str:
        """Return the table for a notebook."""
        return text(self, "md")

    def __repr__(self) -> str:
        return text(self, "md")


def table(
    runs: Runs,
    rows: str | None = None,
    columns: str | None = None,
    value: str | None = None,
    worst_over: str | None = None,
) -> Table:
    """Tabulate a score of the last evaluation over seeds.

    A study that is tuned is tabulated at the chosen values (see `choose`), unless the tuned axis is in the table.

    Args:
        rows, columns: axes, or several with a comma between them. Without rows, all that columns does not have; without
            columns, what methods are compared under, such as the attack; "" for a single column.
        value: a column of `Runs.summary`; None: the leading score.
        worst_over: an axis; for each seed only the worst run along it counts.

    Raises:
        UsageError: there is no such axis or score, or the runs differ in an axis that the table does not have.
    """
    if not isinstance(runs, Runs):
        raise UsageError(f"{runs!r} are no runs", "load them first: table(load('NAME'))")
    if not len(runs):
        raise UsageError("there is no run to tabulate", "load a job or a study that has begun")
    central_dp = any("noise_multiplier" in run.evaluations[-1] for run in runs if run.evaluations)
    score = score_named(value, runs.score, central_dp)
    asked = {axis for names in (rows, columns) for axis in _split(names or "")}
    for axis in (*asked, *filter(None, [worst_over])):
        runs.check_axis(axis)
    if runs.tune and runs.tune["over"] not in asked:
        runs, _ = choose(runs)
    free = [axis for axis, values in runs.axes.items() if len(values) > 1 and axis not in (SEED, worst_over, *asked)]
    if columns is None:
        others = free if rows else free[1:]  # a single axis is that of the rows
        columns = next((axis for axis in CONDITIONS if axis in free and others), others[-1] if others else "")
        free = [axis for axis in free if axis != columns]
    if rows is None:
        rows = ",".join(free) or next((axis for axis in runs.axes if axis not in (SEED, worst_over, columns)), "")
    row_of, column_of = _joined(rows), _joined(columns)
    found = entries(runs, lambda cell: (row_of(cell), column_of(cell)), score, worst_over)
    row_values = _ordered(runs, rows, {row for row, _ in found})
    column_values = _ordered(runs, columns, {column for _, column in found})
    notes = [*runs.notes, *caveat_notes(runs)]
    if any(entry.degraded for entry in found.values()):
        notes.append("Degraded runs lost nodes and are left out of the means.")
    if any(entry.ended_early for entry in found.values()):
        notes.append("Runs that ended early have the score of the evaluation at which stop_at or patience ended them.")
    if score.name in REJECTED and any(entry.unmeasured for entry in found.values()):
        notes.append("Not evaluated: the aggregator has no weights, as with median, or there are no such nodes.")
    made = Table(rows, columns, row_values, column_values, score.name, score, found, notes, worst_over)
    for column in made.column_values:
        there = {row: found[row, column] for row in made.row_values if (row, column) in found}
        mark_best(list(there.values()), score)
        most = len({value for entry in there.values() for value in entry.worst_of})
        notes += [
            f"{' '.join(filter(None, [row, column]))} was run with {worst_over} {' and '.join(entry.worst_of)} only, "
            "and is not compared in that column."
            for row, entry in there.items()
            if len(entry.worst_of) < most
        ]
    return made


def text(table: Table, form: str) -> str:
    """Return a table as text.

    Args:
        form: md, latex, or csv: the entries as `Table.records` has them, in full precision.

    Raises:
        UsageError: it is none of them.
    """
    if form == "csv":
        return formats.comma_separated(table.records())
    if form not in ("md", "latex"):
        raise UsageError(f"{form!r} is no format of a table", "choose md, latex or csv; parquet is written to a file")
    corner = table.rows.replace(",", ", ") + (f" \\ {table.columns.replace(',', ', ')}" if table.columns else "")
    header = [corner, *(table.column_values if table.columns else [table.score.label])]
    body = {}
    for row in table.row_values:
        found = [table.cells.get((row, column)) for column in table.column_values]
        body[row or "all runs"] = [(table.entry_text(entry), bool(entry and entry.best)) for entry in found]
    write = formats.markdown if form == "md" else formats.latex
    return write(header, body, table.caption, table.notes)


def save(table: Table, path: str | Path) -> None:
    """Write a table to a file: .md, .tex, .csv or .parquet.

    Raises:
        UsageError: the file has another ending, or pyarrow, which parquet needs, is not installed.
        RecordError: it cannot be written.
    """
    path = Path(path)
    if path.suffix == ".parquet":
        write_bytes(path, parquet(table.frame()))
        return
    form = {".md": "md", ".tex": "latex", ".csv": "csv"}.get(path.suffix)
    if form is None:
        raise UsageError(
            f"{path}: a table is not written as {path.suffix!r}", "end its name in .md, .tex, .csv or .parquet"
        )
    write_bytes(path, text(table, form).encode())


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


def _split(axes: str) -> list[str]:
    return [axis.strip() for axis in axes.split(",") if axis.strip()]


def _joined(axes: str) -> Callable[[Mapping[str, str]], str]:
    """Return a function that gives the values of a cell on some axes as one text."""
    names = _split(axes)
    return lambda cell: ", ".join(cell.get(name, "") for name in names)


def _ordered(runs: Runs, axes: str, values: set[str]) -> list[str]:
    """Return the values in the order of the axes, the first changing slowest."""
    names = _split(axes)
    join = _joined(axes)
    cells: Sequence[Cell] = [*(runs.cell(run) for run in runs), *runs.gaps]
    order = {join(cell): tuple(runs.axes[name].index(cell[name]) for name in names if name in cell) for cell in cells}
    return sorted(values, key=order.__getitem__)
