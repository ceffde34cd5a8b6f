"""Choice of a tuned value, such as the learning rate, for each method."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from kuiper._base.score import Score
from kuiper._base.score.names import named_metric
from kuiper.analysis.cells import SEED
from kuiper.analysis.entries import Entry, entries, score_named
from kuiper.analysis.labels import labels
from kuiper.analysis.study import Cell, Runs, compared, load
from kuiper.cluster.study.search.state import edge_warning


@dataclass(frozen=True)
class Choice:
    """Value that was chosen for one method.

    Attributes:
        method: its value on the other axes.
        over: the axis that was tuned.
        chosen: its value.
        by: the score that decided.
        worst_over: the axis along which the worst counted; None without one.
        tried: that score at every value, over the seeds.
    """

    method: dict[str, str]
    over: str
    chosen: str
    by: Score
    worst_over: str | None
    tried: dict[str, Entry]

    def __str__(self) -> str:
        tried = ", ".join(f"{value}: {self._text(entry)}" for value, entry in self.tried.items())
        name = ", ".join(self.method.values()) or "all runs"
        return f"{name}: {self.over} {self.chosen} ({self.by.label} {tried})"

    def _text(self, entry: Entry) -> str:
        return self.by.text(entry.mean) if entry.mean is not None and entry.may_win else entry.remark


def choose(runs: Runs, tune: Mapping[str, Any] | None = None) -> tuple[Runs, list[Choice]]:
    """Choose a value for each method, and return the runs that have it.

    The best mean over the seeds wins; with `worst_over`, of the worst run of each seed along that axis. Of equal means
    the first value wins. A value with a run that failed or diverged wins only where every value has one.

    Args:
        tune: {over, by, worst_over}: the axis to choose on, the score that decides, and the axis along which the
            worst counts; None: the study's own.

    Returns:
        The runs at the chosen values, which are no axis of theirs any more, and the choices. Without anything to tune,
        the same runs and no choice.

    Raises:
        UsageError: there is no such axis or score.
    """
    tune = tune or runs.tune
    if not tune:
        return runs, []
    over, worst_over = tune["over"], tune.get("worst_over")
    for axis in filter(None, (over, worst_over)):
        runs.check_axis(axis)
    name, lower = named_metric(tune.get("by")) or (f"validation_{runs.score.name}", None)
    by = score_named(name, runs.score)
    by = by if lower is None else replace(by, lower_is_better=lower)
    others = [axis for axis in runs.axes if axis not in (over, worst_over, SEED)]

    def method(cell: Cell) -> tuple[str, ...]:
        return tuple(cell.get(axis, "") for axis in others)

    tried = entries(runs, lambda cell: (method(cell), cell[over]), by, worst_over)
    choices = {}
    for one in dict.fromkeys(each for each, _ in tried):
        scores = {value: tried[one, value] for value in runs.axes[over] if (one, value) in tried}
        chosen = min(scores, key=lambda value: _rank(scores[value], by))
        choices[one] = Choice(dict(zip(others, one, strict=True)), over, chosen, by, worst_over, scores)

    def is_chosen(cell: Cell) -> bool:
        return choices[method(cell)].chosen == cell[over]

    def without(cell: Cell) -> Cell:
        return {axis: value for axis, value in cell.items() if axis != over}

    left = [run for run in runs if is_chosen(runs.cell(run))]
    cells = [without(runs.cell(run)) for run in left]
    gaps = [without(gap) for gap in runs.gaps if is_chosen(gap)]
    notes = [*runs.notes, _note(over, by), *filter(None, map(_edge_note, choices.values()))]
    return Runs(left, cells, None, gaps, notes, runs.axes), list(choices.values())


def load_chosen(names: Sequence[str], include_degraded: bool = False) -> Runs:
    """Load jobs and studies to compare them; of several, each tuned study at the values chosen for its methods."""
    if len(names) == 1:
        return load(*names, include_degraded=include_degraded)
    parts = [choose(load(name, include_degraded=include_degraded))[0] for name in names]
    runs = list({run.folder: run for part in parts for run in part}.values())
    found = compared([
        replace(run, label=label, _included=include_degraded)
        for run, label in zip(runs, labels([run.config for run in runs]), strict=True)
    ])  # fmt: skip
    notes = dict.fromkeys(note for part in parts for note in part.notes if note not in found.notes)
    return found.having(found, notes=list(notes))


def _rank(entry: Entry, by: Score) -> tuple[bool, int, float]:
    """Return a key that is lowest for the best entry."""
    mean = entry.mean if entry.mean is not None else float("inf")
    return not entry.may_win, entry.failed + entry.diverged, mean if by.lower_is_better else -mean


def _edge_note(choice: Choice) -> str:
    """Return a warning if the chosen value is the lowest or the highest of some numbers; else ""."""
    try:
        tried = [float(value) for value in choice.tried]
    except ValueError:
        return ""
    warning = edge_warning(choice.over, float(choice.chosen), tried) if choice.tried[choice.chosen].count else ""
    return warning and f"{', '.join(choice.method.values()) or 'all runs'}: {warning}"


def _note(over: str, by: Score) -> str:
    if by.name.startswith("validation_"):
        return f"{over} was chosen for each method by {by.label}."
    return f"{over} was chosen for each method on the test set, by {by.label}: these scores are optimistic."
