"""The axes of a report: what stands in rows, what in columns, and what takes a table of its own."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import product

from kuiper.analysis.cells import CONDITIONS, SEED, axis_names, joined
from kuiper.analysis.labels import COMMAND, ENGINE
from kuiper.analysis.runs import Run
from kuiper.analysis.study import Runs
from kuiper.results.display_names import DisplayNames

METHODS = (
    COMMAND, "aggregator", "algorithm", "selector", "server_optimizer", "pre_aggregator", "worker_momentum",
    "optimizer",
)  # fmt: skip
"""Axes that are compared, which stand in the rows unless said otherwise."""
MOST_TABLES = 12  # with more values of what is left, all of it stands in the rows


@dataclass(frozen=True)
class Layout:
    """Axes of the tables and figures of a report.

    Attributes:
        rows: axes of the rows, with commas between them.
        columns: axes of the columns, likewise; "" for a single column.
        apart: axes of which each combination of values has a table of its own.
        bound: other axes that differ, each with the same value wherever the rest is equal.
    """

    rows: str
    columns: str
    apart: tuple[str, ...] = ()
    bound: tuple[str, ...] = ()

    @classmethod
    def of(cls, runs: Runs, rows: str | None = None, columns: str | None = None) -> Layout:
        """Choose the axes that are not given.

        Raises:
            UsageError: an axis that is given is none of these runs.
        """
        for axis in [*axis_names(rows), *axis_names(columns)]:
            runs.check_axis(axis)
        taken = {*axis_names(rows), *axis_names(columns)}
        runs = runs.without_chosen(keep={*runs.axes} - {ENGINE} | taken)
        free = [axis for axis, values in runs.axes.items() if len(values) > 1 and axis != SEED and axis not in taken]
        if rows is None:
            methods = [axis for axis in METHODS if axis in free] or [axis for axis in free if axis not in CONDITIONS]
            rows = next(iter([*methods, *free]), "")
            free = [axis for axis in free if axis != rows]
            # A setting that only one method has would leave that method alone in a column or table.
            given = {rows, *free} - {*runs.chosen_axes}
            own = [
                axis
                for axis in free
                if axis in given - {*CONDITIONS}
                and runs.has_lone_value(axis, [rows])
                and not runs.is_bound(axis, given - {axis})
            ]
            rows, free = ",".join([rows, *own]), [axis for axis in free if axis not in own]
        if columns is None:
            # An axis that the rows determine would give a diagonal table, so its values join the rows' names.
            while free and set(free).isdisjoint(CONDITIONS) and runs.is_bound(free[0], axis_names(rows)):
                rows += f",{free.pop(0)}"
            columns = next((axis for axis in [*CONDITIONS, *free] if axis in free), "")
            free = [axis for axis in free if axis != columns]
        bound: list[str] = []
        for axis in reversed(free):
            others = [*axis_names(rows), *axis_names(columns), *(each for each in free if each not in (axis, *bound))]
            if runs.is_bound(axis, others):
                bound.insert(0, axis)
        free = [axis for axis in free if axis not in bound]
        if math.prod(len(runs.axes[axis]) for axis in free) > MOST_TABLES:
            return cls(",".join([*axis_names(rows), *free]), columns, (), tuple(bound))
        return cls(rows, columns, tuple(free), tuple(bound))

    def parts(self, runs: Runs) -> Iterator[tuple[dict[str, str], Runs]]:
        """Yield the runs of each table, after the values that they share on the axes that are apart."""
        there = {tuple(runs.cell(run).get(axis, "") for axis in self.apart) for run in runs}
        for values in product(*(runs.axes[axis] for axis in self.apart)):
            if values in there:
                shared = dict(zip(self.apart, values, strict=True))
                yield shared, runs.where(shared) if shared else runs

    def row_of(self, runs: Runs, run: Run) -> str:
        """Return the value of a run in the rows."""
        return joined(runs.cell(run), self.rows)


def sentence(shared: Mapping[str, str], names: DisplayNames) -> str:
    """Return the values that some runs share as a sentence before a caption: `partition: iid. `."""
    return (
        ", ".join(f"{names.key(axis)}: {names.value(axis, value)}" for axis, value in shared.items()) + ". "
        if shared
        else ""
    )
