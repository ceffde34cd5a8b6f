"""The table of all speed-ups as texts: a row of costs and speed-ups per entry."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from kuiper._base.score import Score
from kuiper.analysis.entries import LIKE_BEST, LIKE_BEST_LEGEND, Entry, mark_best
from kuiper.analysis.formats import Grid, Row
from kuiper.analysis.speedups import Speedup

_SPEEDUP = Score("speedup", "speed-up", lower_is_better=False)


@dataclass(frozen=True)
class Means:
    """A column with one entry per row. `text` shows an entry in `unit`, and `sentence` goes into the caption."""

    entries: Sequence[Entry]
    score: Score
    unit: str
    text: Callable[[Entry], str]
    sentence: str

    def texts(self, group: Sequence[int]) -> Row:
        ranked = _ranked((self.entries[index] for index in group), self.score)
        return [(self.text(entry), entry.best) for entry in ranked]


@dataclass(frozen=True)
class SpeedupGrid:
    """The content of the table.

    Attributes:
        keys: the headings of the axes.
        names, bases, speedups: for each row, its values on the axes, the steps of its baseline, and its speed-ups.
        baseline, worst_over: as the caption names them; "" without a worst case.
    """

    keys: Sequence[str]
    names: Sequence[Sequence[str]]
    bases: Sequence[Entry | None]
    speedups: Sequence[Sequence[Speedup]]
    steps: Means
    times: Means
    scores: Means | None
    baseline: str
    worst_over: str
    std: bool

    def with_notes(self, notes: Sequence[str]) -> Grid:
        """Return the texts. Rows with the same baseline are adjacent, and ranked together."""
        groups: dict[int, list[int]] = {}
        for index, entry in enumerate(self.steps.entries):
            groups.setdefault(id(self.bases[index] or entry), []).append(index)
        rows = [row for group in groups.values() for row in self._rows(group)]
        units = self.steps.score.label.partition(" to ")[0]
        header = [*self.keys, units, f"time ({self.times.unit})", units, f"time per {units.removesuffix('s')}", "time"]
        above = [*[""] * len(self.keys), *["to target"] * 2, *["speed-up"] * 3]
        if scores := self.scores:
            header.append(scores.score.label + (f" ({scores.unit})" if scores.unit else ""))
            above.append("")
        return Grid(header, rows, " ".join(self._caption(rows, len(groups))), notes, len(self.keys), above)

    def _caption(self, rows: Sequence[Row], baselines: int) -> Iterator[str]:
        units, _, target = self.steps.score.label.partition(" to ")
        seeds = max(entry.total for entry in self.steps.entries)
        yield f"Speed-up over {self.baseline} in reaching {target}, {f'{seeds} seeds' if seeds > 1 else 'one seed'}."
        if seeds > 1:
            yield "Speed-ups are geometric means over paired seeds, with 95% confidence intervals in parentheses."
            yield f"Other columns: mean ± {'standard deviation' if self.std else '95% confidence interval'}."
        if self.scores:
            yield self.scores.sentence
        if self.worst_over:
            yield f"The worst {self.worst_over} is taken separately for {units} and for time."
        yield self.times.sentence
        if any(best for row in rows for _, best in row):
            yield f"Bold: the best of its column{' among rows with the same baseline' if baselines > 1 else ''}."
        if any(LIKE_BEST in shown for row in rows for shown, _ in row):
            yield LIKE_BEST_LEGEND

    def _rows(self, group: Sequence[int]) -> Iterator[Row]:
        def factors(column: Sequence[Speedup]) -> Row:
            ranks = _ranked((speedup.logs for speedup in column), _SPEEDUP)
            return [
                (each.text(self.bases[index] is not self.steps.entries[index]) + LIKE_BEST * rank.like_best, rank.best)
                for index, each, rank in zip(group, column, ranks, strict=True)
            ]

        speedups = zip(*(self.speedups[index] for index in group), strict=True)
        columns = [self.steps.texts(group), self.times.texts(group), *map(factors, speedups)]
        columns += [self.scores.texts(group)] if self.scores else []
        for position, index in enumerate(group):
            names = [(name, False) for name in self.names[index]]
            yield [*names, *(texts[position] for texts in columns)]


def _ranked(column: Iterable[Entry], score: Score) -> list[Entry]:
    copies = [replace(entry, best=False, p_value=None, speedup=None) for entry in column]
    mark_best(copies, score)
    return copies
