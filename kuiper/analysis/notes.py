"""Notes of a comparison that know which runs they are about, so that a selection of runs keeps only its own."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from kuiper.analysis.environments import environment_notes
from kuiper.analysis.groups import batch_norm_notes, code_notes, compression_notes, fork_notes
from kuiper.analysis.inputs import input_notes
from kuiper.analysis.privacy import privacy_notes
from kuiper.analysis.runs import Run, read_json

Cell = Mapping[str, str]


class _RunsNote(str):
    """A note that follows from the runs alone."""


class MethodsNote(str):
    """A note with a part for each of some methods, which are given by their values on the axes."""

    parts: Sequence[tuple[Cell, str]]
    frame: tuple[str, str]

    @classmethod
    def of(cls, parts: Sequence[tuple[Cell, str]], before: str = "", after: str = "") -> MethodsNote:
        """Join the parts with semicolons, between two texts."""
        note = cls(before + "; ".join(text for _, text in parts) + after)
        note.parts, note.frame = parts, (before, after)
        return note


def run_notes(runs: Sequence[Run]) -> list[str]:
    """Return the notes on the environments, privacy, code, input files, forks, compression and buffers of some runs."""
    notes = environment_notes([read_json(run.folder / "environment.json") for run in runs])
    notes += privacy_notes([(run.config["conf"], run.evaluations) for run in runs])
    notes += code_notes(runs) + input_notes(runs) + fork_notes(runs) + compression_notes(runs) + batch_norm_notes(runs)
    return [*map(_RunsNote, notes)]


def narrowed(notes: Sequence[str], runs: Sequence[Run], kept: Sequence[Cell], before: Sequence[Cell]) -> list[str]:
    """Return the notes for a selection of runs, given its cells and those from which it was selected."""

    def occurs(method: Cell, cells: Iterable[Cell]) -> bool:
        return any(all(cell.get(axis, value) == value for axis, value in method.items()) for cell in cells)

    found = run_notes(runs) if any(isinstance(note, _RunsNote) for note in notes) else []
    for note in notes:
        if isinstance(note, MethodsNote):
            parts = [part for part in note.parts if occurs(part[0], kept) or not occurs(part[0], before)]
            found += [MethodsNote.of(parts, *note.frame)] if parts else []
        elif not isinstance(note, _RunsNote):
            found.append(note)
    return found
