"""The collector from which every table, plot, report and summary takes its notes."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence, Set

from kuiper.analysis.attack_shares import share_notes
from kuiper.analysis.budget import overshoot_notes
from kuiper.analysis.clocks import TIMES, disturbance_notes, one_pass_notes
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
    one_pass_notes,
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


class MethodsNote(Note):
    """A note with a part for each of some methods, which are given by their values on the axes."""

    parts: Sequence[tuple[Cell, str]]
    frame: tuple[str, str]

    @classmethod
    def of(
        cls, code: str, parts: Sequence[tuple[Cell, str]], before: str = "", after: str = "", advice: str = ""
    ) -> MethodsNote:
        """Join the parts with semicolons, between two texts."""
        note = cls(code, before + "; ".join(text for _, text in parts) + after, advice=advice)
        note.parts, note.frame = parts, (before, after)
        return note


def merged(notes: Iterable[Note]) -> list[Note]:
    """Return the notes without repeats. Those that say the same of several methods become one, which lists them."""
    groups: dict[Hashable, list[Note]] = {}
    for note in dict.fromkeys(notes):
        key: Hashable = note
        if isinstance(note, MethodsNote) and not any(note.frame) and ": " in note.fact:  # METHOD: statement
            key = note.code, note.fact.partition(": ")[2], note.advice
        groups.setdefault(key, []).append(note)
    return [_for_all(group) if group[1:] else group[0] for group in groups.values()]


def _for_all(notes: Sequence[Note]) -> Note:
    first = notes[0]
    names = [note.partition(": ")[0] for note in notes]
    listed = ("; " if any("," in name for name in names) else ", ").join(names)
    return Note(first.code, f"{listed}: {first.fact.partition(': ')[2]}", advice=first.advice)


def narrowed(notes: Sequence[Note], kept: Sequence[Cell], before: Sequence[Cell]) -> list[Note]:
    """Return the notes for a selection of runs, given its cells and those from which it was selected."""

    def occurs(method: Cell, cells: Iterable[Cell]) -> bool:
        return any(all(cell.get(axis, value) == value for axis, value in method.items()) for cell in cells)

    found = []
    for note in notes:
        if not isinstance(note, MethodsNote):
            found.append(note)
        elif parts := [part for part in note.parts if occurs(part[0], kept) or not occurs(part[0], before)]:
            found.append(MethodsNote.of(note.code, parts, *note.frame, advice=note.advice))
    return found
