"""Notes: sentences that a reader of results needs to know. `kuiper.analysis.notes` collects them for each output."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from kuiper.results.caveats import LABELS, WORK_ESTIMATED

SCORE, TIME, BYTES = "score", "time", "bytes"
NUMBERS = frozenset({SCORE, TIME, BYTES})
CURVES = "curves"
"""Affected by notes that apply only where runs are drawn against the same axes."""

CPU_FALLBACK, HIDDEN_DIFFERENCE = "CPU fallback", "hidden difference"
"""Codes of notes that `submit` foresees."""

REMARK = "remark"
"""The level of a note that accompanies the tables and plots that it affects."""
WARNING = "warning"
"""Also shown by `kuiper.load`, among a report's warnings, and in the summary of a job or study."""
ADVICE = "advice"
"""For the author of a paper, not its readers: a comment in LaTeX tables, and only among a report's warnings."""


class Kind(NamedTuple):
    """The quantities that a kind of note affects, and its level."""

    affects: Set[str] = NUMBERS
    level: str = REMARK


KINDS = dict.fromkeys(LABELS, Kind(level=WARNING)) | {
    "different data": Kind({CURVES}),
    "different units": Kind({CURVES}),
    "different modes": Kind({BYTES}),
    "different environments": Kind(),
    "different code": Kind(),
    "different inputs": Kind(),
    HIDDEN_DIFFERENCE: Kind(level=WARNING),
    "different samples": Kind(level=WARNING),
    "different rounds": Kind(level=WARNING),
    "own conditions": Kind(),
    "different work": Kind({SCORE, TIME}),
    "different optimizers": Kind({SCORE}),
    "different weighting": Kind({SCORE}),
    "different utilities": Kind({SCORE, TIME}),
    "one initial model": Kind({SCORE}),
    "unweighted": Kind({SCORE}),
    "scored model": Kind({SCORE}),
    "privacy": Kind({SCORE}),
    "fork": Kind(),
    "attack share": Kind({SCORE}),
    WORK_ESTIMATED: Kind({TIME}, WARNING),
    "computation not counted": Kind({TIME}),
    "free compression": Kind({TIME}),
    "unequal times": Kind({SCORE}),
    "sparse evaluations": Kind({SCORE}, ADVICE),
    "disturbed": Kind({TIME}),
    "shared GPU": Kind({TIME}),
    CPU_FALLBACK: Kind({TIME}, WARNING),
    "code changed": Kind(level=WARNING),
    "data changed": Kind(level=WARNING),
    "artifact edited": Kind(level=WARNING),
    "earlier runs": Kind(level=ADVICE),
    "identical": Kind({SCORE}, ADVICE),
    "tuning": Kind(),
    "tuned on test set": Kind(level=WARNING),
    "unowned validation": Kind({SCORE}, WARNING),
    "weak attack": Kind(level=WARNING),
    "tuning range": Kind(level=ADVICE),
    "other": Kind(),
}
"""The kind of each code. The code of a caveat is its label."""


def kind_of(code: str) -> Kind:
    """Return the kind of a code. An unknown one is the label of a caveat from a later release."""
    return KINDS.get(code, Kind(level=WARNING))


@dataclass(unsafe_hash=True)
class Note:
    """A statement about results. `str(note)` is its text, and notes with the same fact and advice are equal.

    Attributes:
        code: a key of `KINDS`.
        fact: the first part of the text, for the reader of a paper.
        runs: the directories of the runs that it was derived from; empty if it explains a selection or a table.
        advice: the rest, for its author. It may continue a fact that ends with a colon or a semicolon.
        topic: equal for notes that say the same in other words. It is the code, and `about` or else the fact.
    """

    code: str = field(compare=False)
    fact: str
    runs: Iterable[Path] = field(default=(), compare=False, repr=False)
    advice: str = field(default="", kw_only=True)
    about: str = field(default="", compare=False, repr=False, kw_only=True)

    def __post_init__(self) -> None:
        self.runs = tuple(self.runs)
        self.topic = self.code, self.about or self.fact
        self.affects, self.level = kind_of(self.code)

    def __str__(self) -> str:
        return f"{self.fact} {self.advice}" if self.advice else self.fact


def as_note(text: Note | str) -> Note:
    """Give a plain string a code, and return a note unchanged."""
    return text if isinstance(text, Note) else Note("other", text)


def facts_and_advice(notes: Iterable[Note]) -> tuple[list[str], list[str]]:
    """Split notes into the sentences that a paper prints and those that only its author sees."""
    facts, advice = [], []
    for note in notes:
        if note.level == ADVICE:
            advice.append(str(note))
        elif note.fact.endswith((":", ";")):
            facts.append(f"{note.fact[:-1]}.")
            advice.append(str(note))
        else:
            facts.append(note.fact)
            advice += filter(None, [note.advice])
    return facts, advice


def first_few(names: Sequence[str], most: int = 3) -> str:
    """Return a list for a sentence, such as `a, b, c and 2 more`."""
    return ", ".join(names[:most]) + (f" and {len(names) - most} more" if len(names) > most else "")


def changed_since(code: str, subject: str, files: Mapping[Path, Collection[str]]) -> list[Note]:
    """Return a note on the files that have changed since runs used them, given their names by run directory."""
    names = [name for name, _ in Counter(name for own in files.values() for name in sorted(own)).most_common()]
    runs = [folder for folder, own in files.items() if own]
    which = "the run" if len(files) == 1 else f"{len(runs)} of {len(files)} runs"
    fact = f"{subject} has changed since {which} used it:"
    return [Note(code, fact, runs, advice=f"{first_few(names)}.")] if runs else []
