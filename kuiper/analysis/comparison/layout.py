"""The axes of tables and figures: what stands in rows, what in columns, and what takes a table of its own."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import product

from kuiper.analysis.cells import CONDITIONS, SEED, axis_names
from kuiper.analysis.labels import COMMAND, ENGINE
from kuiper.analysis.study import Runs
from kuiper.results.display_names import METHOD
from kuiper.spec.job_conf import LENGTHS

METHODS = (
    METHOD, COMMAND, "aggregator", "algorithm", "selector", "server_optimizer", "pre_aggregator", "worker_momentum",
    "optimizer",
)  # fmt: skip
"""Axes that are compared, which stand in the rows unless said otherwise."""
MOST_TABLES = 12  # with more values of what is left, all of it stands in the rows


@dataclass(frozen=True)
class Layout:
    """Axes of tables and figures.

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
    def of(
        cls, runs: Runs, rows: str | None = None, columns: str | None = None, worst_over: str | None = None
    ) -> Layout:
        """Choose the axes that are not given. That of the worst case needs no place.

        Raises:
            UsageError: an axis that is given is none of these runs.
        """
        taken = [*axis_names(rows), *axis_names(columns), *axis_names(worst_over)]
        for axis in taken:
            runs.check_axis(axis)
        runs = runs.without_chosen(keep={*runs.axes} - {ENGINE} | {*taken})
        free = [axis for axis, values in runs.axes.items() if len(values) > 1 and axis != SEED and axis not in taken]
        if rows is None:
            rows = ",".join(_method_axes(runs, free))
            free = [axis for axis in free if axis not in axis_names(rows)]
        if columns is None:
            # An axis that the rows determine would give a diagonal table, so its values join the rows' names.
            while free and set(free).isdisjoint(CONDITIONS) and runs.is_bound(free[0], axis_names(rows)):
                rows += f",{free.pop(0)}"
            columns = next((axis for axis in [*CONDITIONS, *free] if axis in free), "")
            free = [axis for axis in free if axis != columns]
        bound: list[str] = []
        for axis in reversed(free):
            placed = [*axis_names(rows), *axis_names(columns), *taken]
            if runs.is_bound(axis, [*placed, *(each for each in free if each not in (axis, *bound))]):
                bound.insert(0, axis)
        free = [axis for axis in free if axis not in bound]
        if math.prod(len(runs.axes[axis]) for axis in free) > MOST_TABLES:
            return cls(",".join([*axis_names(rows), *free]), columns, (), tuple(bound))
        return cls(rows, columns, tuple(free), tuple(bound))

    @classmethod
    def for_reading(
        cls, runs: Runs, rows: str | None = None, columns: str | None = None, worst_over: str | None = None
    ) -> Layout:
        """Return the layout of every table: that of `of`, with rows that name whole methods and only methods."""
        layout = cls.of(runs, rows, columns, worst_over)
        if rows is not None:
            return layout
        names, conditions = axis_names(layout.rows), [axis for axis in CONDITIONS if axis in runs.axes]
        if names and names[0] not in (METHOD, *CONDITIONS) and runs.is_bound(names[0], conditions):
            # A setting that follows the dataset, such as its model or its target, is no method.
            left = [*names[1:], *layout.apart, *layout.bound, *axis_names(layout.columns if columns is None else "")]
            free = [axis for axis in left if axis in CONDITIONS or not runs.is_bound(axis, conditions)]
            names = _method_axes(runs, free) or names
            layout = cls.of(runs, ",".join(names), columns, worst_over)
        own = [axis for axis in layout.bound if axis not in runs.chosen_axes and runs.is_bound(axis, names)]
        columned = [*axis_names(layout.columns), *layout.apart]  # Within a column, other lengths must be seen.
        own += [
            axis for axis in layout.bound if axis in LENGTHS and axis not in own and not runs.is_bound(axis, columned)
        ]
        bound = tuple(axis for axis in layout.bound if axis not in own)
        return replace(layout, rows=",".join([*axis_names(layout.rows), *own]), bound=bound)

    def parts(self, runs: Runs) -> Iterator[tuple[dict[str, str], Runs]]:
        """Yield the runs of each table, after the values that they share on the axes that are apart."""
        there = {tuple(runs.cell(run).get(axis, "") for axis in self.apart) for run in runs}
        for values in product(*(runs.axes[axis] for axis in self.apart)):
            if values in there:
                shared = dict(zip(self.apart, values, strict=True))
                yield shared, runs.where(shared) if shared else runs


def _method_axes(runs: Runs, free: Sequence[str]) -> list[str]:
    """Return the axes that define a method. If all axes are conditions, return the first."""
    methods = [axis for axis in METHODS if axis in free] or [axis for axis in free if axis not in CONDITIONS]
    first = [*methods, *free][:1]
    # A setting that only one method has would leave that method alone in a column or table.
    given = {*free} - {*runs.chosen_axes} | {*first}
    own = [
        axis
        for axis in free
        if axis in given - {*CONDITIONS, *first}
        and runs.has_lone_value(axis, first)
        and not runs.is_bound(axis, given - {axis})
    ]
    return [*first, *own]
