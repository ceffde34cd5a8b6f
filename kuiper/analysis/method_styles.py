"""The colour and marker of each method, which are the same in every figure of a study."""

from collections.abc import Mapping, Sequence

from kuiper.analysis.cells import axis_names, joined
from kuiper.analysis.comparison.arrange import combinations
from kuiper.analysis.comparison.layout import METHODS, Layout
from kuiper.analysis.study import Cell, Runs
from kuiper.analysis.style import paired_style
from kuiper.results.display_names import METHOD


def method_styles(runs: Runs, cells: Mapping[str, Cell], axes: Sequence[str]) -> dict[str, int]:
    """Return the `line_style` index of each line. If a method has several lines, dashes tell them apart.

    Args:
        runs: all that are compared, also those that this figure leaves out.
        cells: of each line, by its name.
        axes: that tell the lines apart, without that of the panels.
    """
    in_order = {name: index for index, name in enumerate(cells)}
    of_method = [METHOD] if METHOD in runs.axes else axis_names(Layout.for_reading(runs).rows)
    if not all(runs.is_bound(axis, axes) for axis in of_method):  # The panels or the x axis show the methods.
        return in_order
    places = _places(runs, of_method)
    shared = {axis: values[0] for axis, values in runs.axes.items() if len(values) == 1}
    methods = {name: places.get(joined({**shared, **cell}, ",".join(of_method)), 0) for name, cell in cells.items()}
    if len(set(methods.values())) == len(cells):
        return methods
    if len(set(methods.values())) == 1:
        return in_order
    others = ",".join(axis for axis in axes if not runs.is_bound(axis, of_method))
    variants = list(dict.fromkeys(joined(cell, others) for cell in cells.values()))
    styles = {name: paired_style(methods[name], variants.index(joined(cell, others))) for name, cell in cells.items()}
    return styles if len(set(styles.values())) == len(cells) else in_order


def _places(runs: Runs, axes: Sequence[str]) -> dict[str, int]:
    """Return the place of each method in the study's list, or else among the rows of its table."""
    if len(axes) == 1 and axes[0] in METHODS:
        return {name: runs.position(axes[0], name) for name in runs.axes[axes[0]]}
    return {row: index for index, row in enumerate(combinations(runs, ",".join(axes), runs.skipped))}
