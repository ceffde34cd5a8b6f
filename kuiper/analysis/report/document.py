"""A report as data, whatever it is written as."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from kuiper.analysis.formats import Grid, Row
from kuiper.analysis.style import Width
from kuiper.results.display_names import DisplayNames
from kuiper.results.notes import Note

if TYPE_CHECKING:
    from matplotlib.figure import Figure

__all__ = ["Grid", "Listing", "Picture", "Report", "Row", "Section", "renamed", "sentence", "without_repeats"]


def renamed(grid: Grid, names: DisplayNames, axes: Collection[str]) -> Grid:
    """Return a grid with the labels of some axes and their values, in the first column that each of them heads."""
    own = {grid.header.index(axis): axis for axis in axes if axis in grid.header}
    header = [names.key(name) if at in own else name for at, name in enumerate(grid.header)]
    rows = [
        [(names.value(own[at], text) if at in own else text, bold) for at, (text, bold) in enumerate(row)]
        for row in grid.rows
    ]
    return replace(grid, header=header, rows=rows)


def sentence(shared: Mapping[str, str], names: DisplayNames) -> str:
    """Return the values that some runs share as a sentence before a caption: `partition: iid. `."""
    text = ", ".join(f"{names.key(axis)}: {names.value(axis, value)}" for axis, value in shared.items())
    return text and f"{text}. "


@dataclass(frozen=True)
class Picture:
    """A figure that is drawn when it is written, once for each width.

    Attributes:
        name: of its file, without an ending.
        caption: sentences that say what is compared, and over how many seeds.
        draw: makes the figure; to be called with Matplotlib's settings in place.
        notes: sentences that follow the caption.
    """

    name: str
    caption: str
    draw: Callable[[Width], Figure]
    notes: Sequence[Note] = ()

    @property
    def full_caption(self) -> str:
        """The caption and the notes as one text."""
        return " ".join([self.caption, *map(str, self.notes)])


@dataclass(frozen=True)
class Listing:
    """A text that is shown as it is, such as a spec."""

    title: str
    text: str


@dataclass(frozen=True)
class Section:
    """A heading with what stands below it; without parts it is left out."""

    title: str
    parts: Sequence[str | Grid | Picture | Listing]

    @property
    def stacked(self) -> list[str | Grid | Picture | Listing]:
        """The parts, with the listing of a table as a table of its own."""
        return [each for part in self.parts for each in (part.stacked if isinstance(part, Grid) else [part])]


def without_repeats(sections: Sequence[Section], shown: Sequence[Note] = ()) -> Iterator[Section]:
    """Yield the sections with each note only where it first occurs, and without those that are already `shown`."""
    seen = set(shown)
    for section in sections:
        parts = []
        for part in section.parts:
            if isinstance(part, Grid | Picture):
                part = replace(part, notes=[note for note in dict.fromkeys(part.notes) if note not in seen])
                seen.update(part.notes)
            parts.append(part)
        yield Section(section.title, parts)


@dataclass(frozen=True)
class Report:
    """Everything that is written.

    Attributes:
        title: the jobs.
        facts: what all runs share, in a few words each.
        warnings: sentences that a reader must see together with the first results.
        sections: in order.
    """

    title: str
    facts: Sequence[str]
    warnings: Sequence[Note] = ()
    sections: Sequence[Section] = field(default_factory=list)

    def in_reading_order(self) -> list[Section]:
        """Return the sections without repeated notes. The warnings are a section after the first results."""
        sections = list(without_repeats(self.sections, self.warnings))
        if self.warnings:
            sections.insert(1, Section("Warnings", [*map(str, self.warnings)]))
        return sections

    def split_notes(self) -> tuple[Report, list[Note]]:
        """Return the report without its warnings and notes, and those."""
        notes, sections = [*self.warnings], []
        for section in self.sections:
            notes += [note for part in section.parts if isinstance(part, Grid | Picture) for note in part.notes]
            parts = [replace(part, notes=()) if isinstance(part, Grid | Picture) else part for part in section.parts]
            sections.append(Section(section.title, parts))
        return replace(self, warnings=(), sections=sections), [*dict.fromkeys(notes)]

    @property
    def pictures(self) -> list[Picture]:
        """All figures, in order."""
        return [part for section in self.sections for part in section.parts if isinstance(part, Picture)]
