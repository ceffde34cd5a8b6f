"""Tables of two axes: mean and 95 % interval over seeds, the best marked."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper.analysis import formats
from kuiper.analysis.budget import Budget
from kuiper.analysis.comparison.request import Request
from kuiper.analysis.comparison.steps import tabulate
from kuiper.analysis.comparison.table import Table
from kuiper.analysis.entries import Entry
from kuiper.analysis.foreign import metric_named
from kuiper.analysis.outcomes import Target, parse_target
from kuiper.analysis.readout import LAST
from kuiper.analysis.setup import SETUP, SetupTable, for_page
from kuiper.analysis.study import Cell, Runs
from kuiper.analysis.tuning import choose
from kuiper.errors import UsageError
from kuiper.record.atomic import write_bytes

if TYPE_CHECKING:
    import pandas

__all__ = ["Cell", "Entry", "Table", "choose", "save", "table", "text"]


def table(
    runs: Runs,
    rows: str | None = None,
    columns: str | None = None,
    value: str | Sequence[str] | None = None,
    worst_over: str | None = None,
    *,
    target: float | str | Target | Sequence[float | str | Target] | None = None,
    baseline: Mapping[str, str | float] | None = None,
    std: bool = False,
    at: str | Budget = LAST,
    decimals: int | None = None,
) -> Table:
    """Tabulate a score, or the cost of reaching a target, over seeds.

    A study that is tuned is tabulated at the chosen values (see `choose`), unless the tuned axis is in the table.
    If its cells with zero attackers ran once for all attacks, the default is the worst attack per number of attackers.

    Args:
        rows, columns: axes, or several with a comma between them. Without rows, all that columns does not have; without
            columns, what methods are compared under, such as the attack; "" for a single column; client for a
            column per client and one for their mean.
        value: a column of `Runs.summary`, or steps_to_target, rounds_to_target, time_to_target or bytes_to_target.
            seconds/aggregate and the other phases: their mean wall time per step or round.
            None: the leading score, or steps_to_target if there is a target or a baseline.
            setup: the measured conditions of each configuration; the other arguments do not apply.
            A list gives one table of several values.
        worst_over: an axis; for each seed only the worst run along it counts. If it is the axis of the columns, these
            stay, and the worst case becomes one more column.
        target: of the leading score, in percent for an accuracy. None: that of each run's `stop_at`, or else nearly
            the best on its dataset. A list gives one table of the costs of several.
        baseline: {axis: value}. Each cost gets its speed-up over the entry with these values and otherwise its own.
            Without `value`, the table shows the speed-ups in steps, in time per step and in time.
        std: show the standard deviation in place of the confidence interval.
        at: the evaluation that gives each run's score: last, last:K for the mean of the last K, or the one with the
            best primary metric on the validation set (best_validation) or on the test set (best). time:T and bytes:B
            take the last one within a budget, such as time:2h or bytes:15MB.
        decimals: of each mean and its spread, in texts. CSV files keep all digits.

    Raises:
        UsageError: there is no such axis or score, or the runs differ in an axis that the table does not have.
    """
    values = _listed(value)
    for each in values:
        _check_types(runs, baseline, rows=rows, columns=columns, value=each, worst_over=worst_over)
    values = [each and metric_named(runs, each) for each in values]
    targets = [
        each if isinstance(each, Target | None) else Target(runs.score, parse_target(each, runs.score, "target="))
        for each in _listed(target)
    ]
    goal, *more = dict.fromkeys(targets)
    request = Request(
        rows, columns, values[0], worst_over, goal, baseline or {}, std, at,
        more_values=[*dict.fromkeys(values)][1:], more_targets=[*filter(None, more)], decimals=decimals,
    )  # fmt: skip
    return requested_table(runs, request)


def requested_table(runs: Runs, request: Request) -> Table:
    """Return the set-up table or that of a comparison."""
    if request.value == SETUP:
        if any([request.rows, request.columns, request.worst_over, request.baseline, request.target]):
            raise UsageError("the set-up table has a row for each configuration", "leave out axes, target and baseline")
        return SetupTable(choose(runs)[0])
    return tabulate(runs, request)


def _listed(given: Any) -> list[Any]:
    return [*given] or [None] if isinstance(given, list | tuple) else [given]


def _check_types(runs: object, baseline: object, **names: object) -> None:
    if not isinstance(runs, Runs):
        raise UsageError(f"{runs!r} are no runs", "load them first: table(load('NAME'))")
    if not len(runs):
        raise UsageError("there is no run to tabulate", "load a job or a study that has begun")
    for name, given in names.items():
        if not isinstance(given, str | None):
            raise UsageError(f"{name} is {given!r}, and must be a string", "write a name; for several axes, 'a,b'")
    if not isinstance(baseline, Mapping | None):
        raise UsageError(f"baseline is {baseline!r}, and must be a dict", "write baseline={'algorithm': 'fedavg'}")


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
    grid = table.grid()
    if form == "md":
        return formats.markdown(grid)
    grid = for_page(grid) if isinstance(table, SetupTable) else grid
    return formats.latex(grid, label)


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
