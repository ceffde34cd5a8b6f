"""The results at the chosen values of a tuned study or a search, as short texts for a terminal."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kuiper.analysis.entries import Entry
from kuiper.analysis.notes import MethodsNote, merged
from kuiper.analysis.study import Runs, selection_notes
from kuiper.analysis.tables import Table, table
from kuiper.analysis.targets import target_of
from kuiper.analysis.tuning import choose
from kuiper.results.display_names import with_samples


def cost_texts(runs: Runs, axes: Sequence[str], worst_over: str | None) -> dict[str, str]:
    """Return the cost that tuning ranked by, such as `138 s to 88% accuracy`, by row; {} if a metric ranked."""
    if runs.goal is None:
        return {}
    made = table(runs, ",".join(axes), "", runs.goal.cost, worst_over)
    unit = "" if made.unit.name else f" {runs[0].unit}s"
    texts = {}
    for (row, _), entry in made.cells.items():
        if entry.mean is None:
            texts[row] = f"{target_of(runs)}: {entry.remark}"
        else:
            texts[row] = f"{entry.bound}{made.unit.text(entry.mean)}{unit} to {target_of(runs)}{_mark(entry)}"
    return texts


def tuned_lines(study: Runs) -> list[str]:
    """Return a line for each method of a tuned study, with its chosen value and result, and then the doubts."""
    runs, choices = choose(study)
    names, worst_over = study.display_names, choices[0].worst_over
    axes = [axis for axis in choices[0].method if len(study.axes[axis]) > 1]
    costs = cost_texts(runs, axes, worst_over)
    scores = table(runs, ",".join(axes), "", worst_over=worst_over)
    lines = []
    for choice in choices:
        row = ", ".join(choice.method[axis] for axis in axes)
        method = ", ".join(names.setting(axis, choice.method[axis]) for axis in axes)
        value = f"{choice.over} {choice.chosen}" if choice.decided else f"no {choice.over} chosen"
        result = "; ".join(filter(None, [costs.get(row), _score_text(scores, row, runs[0].prints_scores)]))
        lines.append(": ".join(filter(None, [method, value, result])))
    doubts = merged(note for note in selection_notes(runs) if isinstance(note, MethodsNote))
    return [*lines, *(f"warning: {note}" for note in doubts)]


def _score_text(scores: Table, row: str, is_printed: bool) -> str:
    entry = scores.cells[row, ""]
    if entry.mean is None:
        return entry.remark
    worst = f" (worst {scores.worst_over})" if scores.worst_over else ""
    label = with_samples(scores.score.name, scores.score.label, is_printed)
    return f"{label} {scores.score.text(entry.mean)}{_mark(entry)}{worst}"


def _mark(entry: Entry) -> str:
    """Return the remarks of a table's entry, without the early ends, which the summary's headline counts."""
    remark = replace(entry, ended_early=0).remark
    return f" ({remark})" if remark else ""
