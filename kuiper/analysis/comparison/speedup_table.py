"""The table of all speed-ups: a row of costs and speed-ups for each entry."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from kuiper._base.grouping import grouped
from kuiper._base.score import Score
from kuiper.analysis.cells import axis_names
from kuiper.analysis.comparison.arrange import Position
from kuiper.analysis.comparison.speedups import FIELDS, Speedup, speedups
from kuiper.analysis.comparison.table import Table
from kuiper.analysis.entries import LIKE_BEST, Entry, like_best_legend, mark_best, ranking_legend
from kuiper.analysis.formats import Grid, Row

_SPEEDUP = Score("speedup", "speed-up", lower_is_better=False)


@dataclass(repr=False, kw_only=True)
class SpeedupTable(Table):
    """A table of the steps to a target, which shows the times and optionally the scores beside them."""

    times: Table
    scores: Table | None

    @classmethod
    def of(cls, steps: Table, times: Table, scores: Table | None) -> SpeedupTable:
        """Combine tables that have the same rows and columns."""
        notes = [*steps.notes, *times.notes, *(scores.notes if scores else ())]
        shared = replace(steps, notes=list(dict.fromkeys(notes)), at=(scores or steps).at)
        return cls(**vars(shared), times=times, scores=scores)

    def record(self, position: Position) -> dict[str, Any]:
        record = super().record(position)
        for name, speedup in zip(FIELDS, self._speedups(position), strict=True):
            record |= {"paired_seeds": speedup.logs.count, **speedup.record(name)}
            record |= {f"{name}_bound": speedup.bound} if "bound" in record else {}
        for name, beside in (("time", self.times), ("at", self.scores)):
            if beside:
                entry = beside.cells[position]
                record |= {f"{name}_mean": entry.mean, f"{name}_half_width": entry.half_width}
        return record

    def grid(self) -> Grid:
        """Return the table as texts. Rows with the same baseline are adjacent, and ranked together."""
        positions = [(row, column) for column in self.column_values for row in self.row_values]
        groups = grouped((at for at in positions if at in self.cells), lambda at: self.bases.get(at, at)).values()
        rows = [row for group in groups for row in self._rows(group)]
        keys = [*map(self.arrangement.names.key, [*axis_names(self.columns), *(axis_names(self.rows) or [""])])]
        keys += ["target"] * bool(self.targets)
        steps = self.score.label.partition(" to ")[0]
        header = [*keys, steps, f"time ({self.times.unit.name})", steps, f"time per {steps.removesuffix('s')}", "time"]
        above = [""] * len(keys) + ["to target"] * 2 + ["speed-up"] * 3
        if self.scores:
            unit = self.scores.unit.name
            header.append(self.scores.score.label + (f" ({unit})" if unit else ""))
            above.append("")
        ranked = [_ranked((self.cells[position] for position in group), self.score) for group in groups]
        caption = " ".join([*self._description(), *_legend(rows, ranked)])
        return Grid(header, rows, caption, self.notes, len(keys), above)

    def _speedups(self, position: Position) -> list[Speedup]:
        base = self.bases.get(position)
        bases = (self.cells[base], self.times.cells[base]) if base else (None, None)
        return speedups(self.cells[position], self.times.cells[position], *bases)

    def _description(self) -> Iterator[str]:
        arrangement = self.arrangement
        steps, _, target = self.score.label.partition(" to ")
        seeds = max(entry.most_seeds or entry.total for entry in self.cells.values())
        counted = f"{seeds} seeds" if seeds > 1 else "one seed"
        yield f"Speed-up over {arrangement.baseline_name} in reaching {target}, {counted}."
        if seeds > 1:
            yield f"Costs: mean ± {self.spread_name}. Speed-ups: geometric mean (95% CI)."
        if self.scores:
            yield self.scores.readout_sentence
        if arrangement.worst_over:
            axis = arrangement.names.words(arrangement.worst_over)
            yield f"The worst {axis} is taken separately for {steps} and for time."
        yield self.times.time_sentence

    def _rows(self, group: Sequence[Position]) -> Iterator[Row]:
        columns = [_mean_column(self, group), _mean_column(self.times, group)]
        for kind in zip(*map(self._speedups, group), strict=True):
            columns.append(self._speedup_column(kind, group))
        if self.scores:
            columns.append(_mean_column(self.scores, group))
        for (row, column), *texts in zip(group, *columns, strict=True):
            names = [*self.arrangement.column_text(column), *self.arrangement.row_text(row)]
            names += [self.targets.get((row, column), "–")] * bool(self.targets)
            yield [*((name, False) for name in names), *texts]

    def _speedup_column(self, column: Sequence[Speedup], group: Sequence[Position]) -> Row:
        ranked = _ranked((speedup.logs for speedup in column), _SPEEDUP)
        texts = []
        for position, speedup, entry in zip(group, column, ranked, strict=True):
            text = speedup.text(with_interval=self.bases.get(position) != position)
            texts.append((text + LIKE_BEST * entry.like_best, entry.best))
        return texts


def _mean_column(table: Table, group: Sequence[Position]) -> Row:
    ranked = _ranked((table.cells[position] for position in group), table.score)
    return [(table.marked_text(entry), entry.best) for entry in ranked]


def _ranked(column: Iterable[Entry], score: Score) -> list[Entry]:
    copies = [replace(entry, best=False, p_value=None, speedup=None) for entry in column]
    mark_best(copies, score, are_logs=score is _SPEEDUP)
    return copies


def _legend(rows: Sequence[Row], ranked: Sequence[Sequence[Entry]]) -> Iterator[str]:
    texts = [text for row in rows for text in row]
    if any(is_best for _, is_best in texts):
        yield f"Bold: best{' of the rows with the same baseline' if ranked[1:] else ''}."
    if any(LIKE_BEST in text for text, _ in texts):
        yield like_best_legend(entry for column in ranked for entry in column)
    if any(entry.is_undecided for column in ranked for entry in column):
        yield "Some entries have too few seeds to tell from the best."
    yield from ranking_legend(ranked)
