"""The collector from which every table, plot, report and summary takes its notes."""

from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from typing import NamedTuple

from kuiper.analysis.attack_shares import share_notes
from kuiper.analysis.budget import overshoot_notes
from kuiper.analysis.clocks import TIMES, disturbance_notes, work_notes
from kuiper.analysis.environments import environment_notes, fallback_notes
from kuiper.analysis.fairness import Measured, condition_notes
from kuiper.analysis.groups import (
    caveat_notes,
    code_notes,
    compression_notes,
    difference_notes,
    fork_notes,
    length_notes,
)
from kuiper.analysis.history import earlier_notes, edit_notes
from kuiper.analysis.inputs import input_notes
from kuiper.analysis.measures import SECONDS
from kuiper.analysis.mismatches import mismatch_notes
from kuiper.analysis.privacy import privacy_notes
from kuiper.analysis.runs import Run
from kuiper.results.identical import identical_results
from kuiper.results.notes import BYTES, SCORE, TIME, Note
from kuiper.results.scoring_plan import NO_OWNERS_ADVICE, NO_OWNERS_FACT

Cell = Mapping[str, str]

Finder = Callable[[Sequence[Run]], list[Note]]


def _of_training(find: Finder) -> Finder:
    """Return a finder that skips the runs whose settings are unknown."""
    return lambda runs: find([run for run in runs if run.has_settings])


FINDERS: tuple[Finder, ...] = (
    mismatch_notes,
    environment_notes,
    lambda runs: privacy_notes({run.folder: (run.config["conf"], run.evaluations) for run in runs}),
    code_notes,
    input_notes,
    fork_notes,
    length_notes,
    _of_training(compression_notes),
    _of_training(difference_notes),
    lambda runs: condition_notes([Measured(run.folder, run.config, run.conditions, run.inferred) for run in runs]),
    share_notes,
    disturbance_notes,
    work_notes,
    fallback_notes,
    caveat_notes,
    edit_notes,
    earlier_notes,
)
"""The functions that derive notes from runs. A new note needs one, and a code in `kuiper.results.notes.KINDS`."""
_QUANTITIES = {
    **dict.fromkeys((*TIMES, *SECONDS, "clock", "time_to_target"), TIME),
    **dict.fromkeys(("bytes", "bytes_in", "bytes_out", "bytes_to_target"), BYTES),
}


def collect(runs: Sequence[Run], shown: Set[str], cells: Sequence[Cell] = (), given: Sequence[Note] = ()) -> list[Note]:
    """Return the notes on some runs that affect any of the quantities that an output shows.

    Args:
        cells: each run's values on the axes of the comparison.
        given: notes on how the runs were selected.
    """
    found = [note for find in FINDERS for note in find(runs)] if runs else []
    found += overshoot_notes(runs, cells)
    return [note for note in (*found, *given, *_identical_notes(runs, cells)) if note.affects & shown]


def _identical_notes(runs: Sequence[Run], cells: Sequence[Cell]) -> list[Note]:
    """Return a note if configurations that differ in one setting have identical results, and one if seeds do."""
    evaluations = [run._last_evaluation if run.state == "SUCCEEDED" else None for run in runs]
    texts = identical_results(zip(cells, evaluations, strict=False))
    return [Note("identical", text, (run.folder for run in runs)) for text in texts]


def unowned_validation(runs: Iterable[Run]) -> list[Note]:
    """Return the note for a selection by validation, if own models were validated on samples without owners."""
    is_affected = any(run._scoring and run._scoring.lacks_owners for run in runs)
    note = Note("unowned validation", f"Validation decided, but {NO_OWNERS_FACT};", advice=f"{NO_OWNERS_ADVICE}.")
    return [note] if is_affected else []


def quantities(*names: str) -> set[str]:
    """Return the quantities that an output with these metrics, costs or axes shows. Scores always count."""
    return {SCORE, *(_QUANTITIES.get(name, SCORE) for name in names)}


class Part(NamedTuple):
    """A method that a note concerns: its values on the axes, its name, and what the note says of it alone."""

    cell: Cell
    name: str
    detail: str


class MethodsNote(Note):
    """A statement about some methods, such as `Tuning ignored an attack (mean, median: ipm; krum: alie).`"""

    statement: str
    parts: Sequence[Part]

    @classmethod
    def of(cls, code: str, statement: str, parts: Sequence[Part], advice: str = "") -> MethodsNote:
        """Make the note. Methods with equal details share them."""
        names: dict[str, dict[str, None]] = {}
        for part in parts:
            names.setdefault(part.detail, {})[part.name] = None
        between = " / " if any("," in part.name for part in parts) else ", "
        listed = "; ".join(": ".join(filter(None, [between.join(some), detail])) for detail, some in names.items())
        note = cls(code, f"{statement} ({listed}).", advice=advice)
        note.statement, note.parts = statement, parts
        return note


def merged(notes: Iterable[Note]) -> list[Note]:
    """Return the notes without repeats. Those with one statement about several methods become one."""
    found: dict[str, Note] = {}
    for note in notes:
        key = note.statement if isinstance(note, MethodsNote) else str(note)
        if isinstance(first := found.setdefault(key, note), MethodsNote) and isinstance(note, MethodsNote):
            parts = [*first.parts, *(part for part in note.parts if part not in first.parts)]
            found[key] = MethodsNote.of(note.code, key, parts, first.advice or note.advice)
    return [*found.values()]


def narrowed(notes: Sequence[Note], kept: Sequence[Cell], before: Sequence[Cell]) -> list[Note]:
    """Return the notes for a selection of runs, given its cells and those from which it was selected."""

    def occurs(method: Cell, cells: Iterable[Cell]) -> bool:
        return any(all(cell.get(axis, value) == value for axis, value in method.items()) for cell in cells)

    found = []
    for note in notes:
        if not isinstance(note, MethodsNote):
            found.append(note)
        elif parts := [part for part in note.parts if occurs(part.cell, kept) or not occurs(part.cell, before)]:
            found.append(MethodsNote.of(note.code, note.statement, parts, note.advice))
    return found
