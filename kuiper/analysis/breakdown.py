"""The final score against a numeric setting, such as the attackers' share. The points are the entries of a table."""

import math
import re
import textwrap
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from kuiper.analysis.bands import edges
from kuiper.analysis.cells import ATTACK, ATTACKERS, SEED, joined
from kuiper.analysis.clocks import require_one_clock
from kuiper.analysis.comparison.arrange import combinations
from kuiper.analysis.entries import axis_of
from kuiper.analysis.grid import LABEL, SCREEN_WIDTH, TALL, empty_grid
from kuiper.analysis.headline import axis_title, capitalised
from kuiper.analysis.method_styles import method_styles
from kuiper.analysis.outcomes import COSTS
from kuiper.analysis.panels import WHOLE, View, format_axes, line_width
from kuiper.analysis.study import Runs, selection_notes
from kuiper.analysis.style import GREY, INK, SIZES, Size, Width, line_style
from kuiper.analysis.tables import Entry, Table, table
from kuiper.analysis.targets import target_of
from kuiper.analysis.tuning import choose
from kuiper.errors import UsageError
from kuiper.spec.study import without_attack

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

_NUMBER = re.compile(r"-?\d+(\.\d*)?(e[-+]?\d+)?")
_BARS = {"ci": "95% confidence interval", "std": "standard deviation", "range": "range"}
LOG_RATIO = 30  # of the largest to the smallest position, from which on the x axis is logarithmic
MOST_TICKS = 7


class Breakdown:
    """A table per metric with the setting `x` in its columns, and a figure with a line per row.

    Args:
        options: further arguments of `table`.

    Raises:
        UsageError: `x` is no numeric axis, or another axis or a metric does not exist.
    """

    def __init__(
        self, runs: Runs, x: str, metrics: Sequence[str | None] = (), worst_over: str | None = None,
        panels: str | None = None, view: View = WHOLE, **options: Any,
    ) -> None:  # fmt: skip
        numeric = [axis for axis, values in runs.axes.items() if axis != SEED and any(map(_NUMBER.fullmatch, values))]
        if x not in numeric:
            known = ", ".join([*numeric, "time, clock, step, round, wall, bytes, epoch, epsilon"])
            raise UsageError(f"x is {x!r}, which is no numeric axis of these runs", f"choose one of {known}")
        named = [axis for axis in (x, worst_over, panels) if axis]
        if len({*named, SEED}) <= len(named):
            raise UsageError(f"x, worst_over and panels name {', '.join(named)}", "name each axis once, and not seed")
        runs = choose(runs)[0] if runs.tune and runs.tune["over"] not in named else runs
        runs = runs.without_chosen(named)
        outer = x, worst_over or x, SEED  # An axis that advances together with one of these gets no lines.
        rows = [axis for axis in runs.axes if axis == panels or not any(runs.is_bound(axis, [by]) for by in outer)]
        self.panels = panels or (ATTACK if ATTACK in rows and rows[1:] else "")
        runs.check_axis(self.panels or x)
        self.runs, self.x, self.rows, self.view, self.names = runs, x, rows, view, runs.display_names
        options = {"worst_over": worst_over, "std": view.band == "std", **options}
        of_primary = view.target is not None and {*metrics[:1]} <= {runs.score.name, *COSTS}
        target = target_of(runs, view.target) if of_primary else None
        self.tables = [
            table(runs, ",".join(rows), x, metric, target=target if metric in COSTS else None, **options)
            for metric in metrics or [None]
        ]
        for made in self.tables:
            require_one_clock(runs, axis_of(made.value, runs))
        for entry in (entry for made in self.tables for entry in made.cells.values()) if self.panels else ():
            entry.best, entry.p_value = False, None  # A column holds the rows of all panels.
        self._line_cells: dict[str, dict[str, str]] = {}
        self.is_share = x == ATTACKERS and worst_over != "num_workers"
        self.x_label = "share of attackers" if self.is_share else self.names.words(x)

    @property
    def title(self) -> str:
        """The quantities on both axes."""
        worst = f", the worst over {self.names.words(axis)}," if (axis := self.tables[0].worst_over) else ""
        is_symbol = len(self.x_label) == 1 or not self.x_label[0].isascii()
        against = self.x_label if is_symbol else f"the {self.x_label}"
        return capitalised(f"{', '.join(made.score.label for made in self.tables)}{worst} against {against}")

    @property
    def details(self) -> str:
        """Sentences on the seeds, the marks and the points that are incomplete."""
        entries = [(at, entry) for made in self.tables for at, entry in made.cells.items()]
        seeds, bars = max(entry.count for _, entry in entries), _BARS.get(self.view.band or "ci")
        said = [f"Mean of {seeds} seeds{f'; bars: {bars}' if bars else ''}." if seeds > 1 else "One seed."]
        if any(entry.diverged for _, entry in entries):
            said.append("Crossed marker on the edge: a run diverged.")
        for axis, values in self.runs.axes.items():
            if values[1:] and axis not in (*self.rows, self.x, self.tables[0].worst_over, SEED):
                said.append(f"The points also differ in {self.names.words(axis)}.")
        if self.runs.skipped:
            said.append("Points with more attackers than their aggregator tolerates are skipped.")
        marked: dict[str, list[str]] = {}
        for (row, column), entry in entries:
            remark = entry.remark if _NUMBER.fullmatch(column) else "not a number"
            if remark not in ("", "diverged"):
                kind = "Not drawn" if entry.mean is None or remark != entry.remark else "Open marker"
                marked.setdefault(f"{kind} ({remark})", []).append(self.tables[0].arrangement.entry_name(row, column))
        said += [f"{kind}: {f'{len(at)} points' if at[3:] else '; '.join(at)}." for kind, at in marked.items()]
        return " ".join(said)

    @property
    def caption(self) -> str:
        """The title and the details, and how values were tuned."""
        return " ".join([f"{self.title}.", self.details, *map(str, selection_notes(self.runs)[:1])])

    def lines(self, made: Table) -> dict[str, dict[str, list[tuple[float, Entry]]]]:
        """Return the positions and entries of each line, by the title of its panel and by its name."""
        nodes = {
            (joined(self.runs.cell(run), made.rows), self.runs.axis(run, self.x)): run.config["conf"].get("num_workers")
            for run in self.runs
        }
        cells = [dict(zip(self.rows, parts, strict=True)) for parts in combinations(self.runs, made.rows).values()]
        shared = {joined(without_attack(cell), made.rows) for cell in cells if without_attack(cell) != cell}
        found: dict[str, dict[str, list[tuple[float, Entry]]]] = {}
        for cell in cells:
            row, points = joined(cell, made.rows), []
            if self.x == ATTACKERS and row in shared and [at[1] for at in made.cells if at[0] == row] == ["0"]:
                continue  # The lines of all attacks begin with this entry.
            for column in sorted(filter(_NUMBER.fullmatch, made.column_values), key=float):
                at = row, column
                if at not in made.cells and (self.x, column) == (ATTACKERS, "0"):
                    at = joined(without_attack(cell), made.rows), column
                if at in made.cells:
                    scale = 100 / nodes.get(at, math.nan) if self.is_share else 1
                    points.append((scale * float(column), made.cells[at]))
            keys = self.names.needed([axis for axis in cell if axis != self.panels], cell, cells)
            title = self.names.setting(self.panels, cell[self.panels]) if self.panels else ""
            name = ", ".join(self.names.setting(key, cell[key]) for key in keys)
            if points:
                lines = found.setdefault(title, {})
                name = f"{name} ({row})" if name in lines else name
                lines[name], self._line_cells[name] = points, cell
        return found

    def draw(self, width: Width | None) -> Figure:
        """Draw the figure with the current Matplotlib settings."""
        panels = [(made, title, lines) for made in self.tables for title, lines in self.lines(made).items()]
        names = list(dict.fromkeys(name for _, _, lines in panels for name in lines))
        styles = method_styles(self.runs, self._line_cells, [axis for axis in self.rows if axis != self.panels])
        broken = {name for _, _, lines in panels for name in lines if any(entry.diverged for _, entry in lines[name])}
        legend = [f"{name} (× diverged)" if name and name in broken else name for name in names]
        tall = TALL if panels[2:] or width is Width.COLUMN else 0.42 * (SIZES[width].width or SCREEN_WIDTH)
        heading = self.title, self.details
        figure, rows, columns = empty_grid(len(panels), width, legend, heading, tall, [styles[name] for name in names])
        size, first = SIZES[width], dict[str, "Axes"]()
        x_title = capitalised(self.x_label) if self.is_share else axis_title([self.x], self.names)
        for index, (made, title, lines) in enumerate(panels):
            axes = figure.add_subplot(rows, columns, index + 1, sharey=first.get(made.value))
            if first.setdefault(made.value, axes) is axes or index % columns == 0:
                label = f"worst-case {made.score.label}" if made.worst_over else made.score.label
                axes.set_ylabel(textwrap.fill(capitalised(label), LABEL))
            for name, points in lines.items():
                self._line(axes, made, points, styles[name], len(names), size)
            if self.view.target is not None and made is self.tables[0] and made.value not in COSTS:
                axes.axhline(self.view.target, color=GREY, linewidth=0.5 * size.line, linestyle=(0, (4, 2)))
            ticks = sorted({at for points in lines.values() for at, _ in points if math.isfinite(at)})
            axes.update_datalim([(at, 0) for at in ticks], updatey=False)  # also where no line has a score
            is_log = bool(ticks) and 0 < LOG_RATIO * ticks[0] <= ticks[-1]
            axes.set(xscale="log" if is_log else "linear", xlabel=x_title)
            axes.set_title(textwrap.fill(title, LABEL), fontsize=size.font, color=INK, loc="left")
            format_axes(axes, size, made.score.unit, whole=False)
            gaps = np.diff(np.log(ticks) if is_log else ticks)
            if all(gaps >= gaps.sum() / MOST_TICKS):
                axes.set_xticks(ticks)
            axes.xaxis.set_major_formatter("{x:.3g} %" if self.is_share else "{x:g}")
            axes.set_xlim(*self.view.xlim)
        for axes, (made, _, _) in zip(figure.axes, panels, strict=True):
            if made.score.unit == "%":  # A cross at the edge must not look like a good score.
                axes.set_ylim(*np.clip((-8, 102) if broken else axes.get_ylim(), -8, 102))
            axes.set_ylim(*self.view.ylim)
        return figure

    def _line(
        self, axes: Axes, made: Table, points: Sequence[tuple[float, Entry]], index: int, count: int, size: Size
    ) -> None:
        from matplotlib.transforms import ScaledTranslation

        style: dict[str, Any] = line_style(index) | {"markersize": size.marker, "linewidth": line_width(size, count)}
        axes.plot([at for at, _ in points], np.array([entry.mean for _, entry in points], dtype=float), **style)
        thin: dict[str, Any] = {
            "color": style["color"],
            "linewidth": 0.5 * size.line,
            "markeredgewidth": 0.6 * size.line,
        }
        for at, entry in points:
            if entry.mean is not None:
                low, high = edges(np.array([*entry.values.values()])[:, None], self.view.band)
                axes.plot([at, at] * len(low), [*low, *high], "_-", markersize=size.marker, zorder=1.9, **thin)
                if entry.remark:
                    hollow: dict[str, Any] = style | {"markersize": 1.5 * size.marker, "markerfacecolor": "white"}
                    axes.plot(at, entry.mean, **hollow)
            if entry.diverged and self.view.shows(at):  # The crosses of several lines stand side by side.
                inches = 2 * size.marker / 72 * sum(line.get_label() == f"diverged {at}" for line in axes.lines)
                shift = axes.get_xaxis_transform() + ScaledTranslation(inches, 0, axes.figure.dpi_scale_trans)
                mark = partial(
                    axes.plot, at, float(made.score.lower_is_better), transform=shift, clip_on=False, zorder=4
                )
                mark(marker="x", markersize=2 * size.marker, label=f"diverged {at}", **thin)
                mark(**style, markeredgewidth=0)
