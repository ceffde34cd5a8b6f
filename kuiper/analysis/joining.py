"""Studies, jobs, scripts and other programs' results as one comparison of named methods."""

import os
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from pathlib import Path

from kuiper.analysis.cells import CONDITIONS, SEED, value_texts
from kuiper.analysis.foreign import ForeignRun
from kuiper.analysis.groups import by_configuration
from kuiper.analysis.labels import FUNCTIONS, differing_keys, settings_of, show
from kuiper.analysis.runs import Run
from kuiper.files.columns import fold
from kuiper.results.display_names import ABSENT, METHOD, DisplayNames, same_key, same_value
from kuiper.results.notes import Note, first_few

Cell = Mapping[str, str]
_OF_METHOD = ("algorithm", *FUNCTIONS, "aggregator", "pre_aggregator", "selector", "server_optimizer", "script.command")
"""The axes that make up the name of a method in a study without `methods`."""
_CONDITIONS = [axis for axis in CONDITIONS if axis != "f"]


@dataclass(frozen=True)
class Source:
    """The runs of one job, study or file.

    Attributes:
        cells: the values on the axes of each run, and then of each job that has no run.
    """

    name: str
    runs: Sequence[Run]
    cells: Sequence[Cell]
    names: DisplayNames

    @property
    def axes(self) -> list[str]:
        return list(dict.fromkeys(axis for cell in self.cells for axis in cell))

    @property
    def placed(self) -> list[tuple[Run, Cell]]:
        return list(zip(self.runs, self.cells, strict=False))

    @property
    def is_training(self) -> bool:
        """True if kuiper knows all settings of the runs."""
        return all(run.has_settings for run in self.runs)

    def updated(self, changes: Iterable[Cell], without: Sequence[str] = ()) -> Source:
        """Return the source with new values for each cell, and without some axes. Cells keep their types."""
        merged = ((cell, {**cell, **new}) for cell, new in zip(self.cells, changes, strict=True))
        kept = [type(cell)({axis: new[axis] for axis in new if axis not in without}) for cell, new in merged]  # type: ignore[call-arg]
        return replace(self, cells=kept)


def column_names(sources: Sequence[Source], asked: Collection[str]) -> list[str]:
    """Return the names of the columns that are settings: axes of these sources, conditions, and those asked for."""
    axes = [(axis, source.names) for source in sources for axis in source.axes if axis not in (METHOD, SEED)]
    spellings = [name for axis, names in axes for name in _spellings(axis, names) if axis not in _OF_METHOD]
    others = [name for name in asked if name not in (METHOD, SEED)]
    return list({fold(name): name for name in [*others, *spellings, *_CONDITIONS]}.values())


def foreign_source(runs: Sequence[ForeignRun]) -> Source:
    """Return the source of the runs in another program's file."""
    return Source(os.path.relpath(runs[0].folder), runs, [run.result.cell for run in runs], DisplayNames())


def join(sources: Sequence[Source]) -> tuple[list[Source], list[Note]]:
    """Give all sources the same axes, with `method` first, and return the notes on that.

    A run that does not know its value on an axis gets `ABSENT`.
    """
    is_only_training = sum(source.is_training for source in sources) == 1
    joined: list[Source] = []
    for source in sorted(sources, key=lambda source: source.runs[0].is_foreign):
        joined.append(_in_words_of(joined, _with_method(source, is_only_training)))
    axes = dict.fromkeys([METHOD, *(axis for source in joined for axis in source.axes), *_CONDITIONS])
    for axis in (axis for axis in axes if axis not in (METHOD, SEED)):
        joined = _on_axis(joined, axis)
    own = [cell for source in joined if source.is_training for cell in source.cells]
    joined = [each if each.is_training else each.updated(_implied(cell, own) for cell in each.cells) for each in joined]
    joined = _with_distinct_names([*map(_with_seeds, joined)])
    return joined, [*_unknown_notes(joined), *_difference_notes(joined)]


def placed_runs(sources: Sequence[Source]) -> list[tuple[Run, Cell]]:
    """Return the runs of joined sources with their cells. A run that studies share has each of its cells."""
    first = {run.key: cell for source in reversed(sources) for run, cell in source.placed}
    of_studies = [pair for source in sources if len(source.runs) > 1 for pair in source.placed]
    repeating = {_place(cell) for run, cell in of_studies if cell != first[run.key]}
    placed: dict[Hashable, tuple[Run, Cell]] = {}
    for run, cell in (pair for source in sources for pair in source.placed):
        shown = replace(run, _shown_as=_place(cell)) if _place(cell) in repeating else run
        placed.setdefault(shown.key, (shown, cell))
    return list(placed.values())


def _with_method(source: Source, is_only_training: bool) -> Source:
    """Name the methods of a source that has no such axis: by their choices, or else by the job."""
    if METHOD in source.axes:
        return source
    axes = [axis for axis in source.axes if axis in _OF_METHOD and len({cell.get(axis) for cell in source.cells}) > 1]
    conf, name = source.runs[0].config["conf"], source.name
    if source.is_training and is_only_training and not any(conf.get(key) for key in FUNCTIONS):
        name = source.names.value("algorithm", show(conf["algorithm"]))
    names = []
    for cell in source.cells:
        parts = [axis for axis in source.names.needed(axes, cell, source.cells) if cell.get(axis, "none") != "none"]
        names.append({METHOD: ", ".join(source.names.setting(axis, cell[axis]) for axis in parts) or name})
    return source.updated(names, without=_OF_METHOD)


def _spellings(axis: str, names: DisplayNames) -> list[str]:
    return [axis, names.key(axis), axis.rpartition(".")[2]]


def _in_words_of(earlier: Sequence[Source], source: Source) -> Source:
    """Spell the axes and values of a source as an earlier source does, where their labels are the same."""

    def is_same(axis: str, other: Source, theirs: str) -> bool:
        if source.runs[0].is_foreign:
            return fold(axis) in map(fold, _spellings(theirs, other.names))
        return same_key(axis, theirs) or source.names.key(axis) == other.names.key(theirs)

    for axis in (axis for axis in source.axes if axis not in (METHOD, SEED)):
        matches = [(other, theirs) for other in earlier for theirs in other.axes if is_same(axis, other, theirs)]
        if len({theirs for _, theirs in matches}) == 1:
            other, theirs = matches[0]
            known = {cell[theirs]: other.names.value(theirs, cell[theirs]) for cell in other.cells if theirs in cell}
            texts = [cell.get(axis, ABSENT) for cell in source.cells]
            values = ({theirs: _known_as(text, source.names.value(axis, text), known)} for text in texts)
            source = source.updated(values, without=[axis] * (axis != theirs))
    return source


def _known_as(value: str, label: str, known: Mapping[str, str]) -> str:
    """Return the known value with the same label or spelling, such as `cifar10` for `CIFAR-10`; else the value."""

    if value in known:
        return value

    def is_same(first: str, second: str) -> bool:
        return same_value(first, second) or (first[:1].isalpha() and _letters(first) == _letters(second))

    same = [each for each in known if is_same(value, each) or is_same(label, known[each])]
    with_parameters = [each for each in known if value[:1].isalpha() and is_same(value, each.partition(".")[0])]
    return same[0] if same else with_parameters[0] if len(with_parameters) == 1 else value


def _letters(text: str) -> str:
    return "".join(char for char in text.casefold() if char not in " _-")


def _on_axis(sources: Sequence[Source], axis: str) -> list[Source]:
    """Give each cell a value on an axis. An axis with one known value tells nothing apart, and is dropped."""
    settings = _settings([source for source in sources if source.is_training], axis)
    labels = {key: text for source in reversed(sources) for key, text in source.names.labels.items()}
    known = {text: DisplayNames(labels).value(axis, text) for text in settings.values()}
    found = []
    for source in sources:
        if axis in source.axes:
            values = [_known_as(text := cell.get(axis, ABSENT), text, known) for cell in source.cells]
        else:  # A setting that the methods of a source vary is part of those methods.
            value, *others = {settings.get(run.folder, ABSENT) for run in source.runs}
            values = [ABSENT if others else value] * len(source.cells)
        found.append(source.updated({axis: value} for value in values))
    if len({cell[axis] for source in found for cell in source.cells} - {ABSENT}) > 1:
        return found
    return [source.updated(source.cells, without=[axis]) for source in sources]


def _settings(sources: Sequence[Source], axis: str) -> dict[Path, str]:
    """Return the value of a key in the configuration of each run, if possible as an axis of some source spells it."""
    placed = [pair for source in sources for pair in source.placed]
    group, parameter = axis.partition(".")[0], axis.rpartition(".")[2]
    values = [settings_of(run.config).get(group) for run, _ in placed]
    if "." in axis:
        values = [value.get(parameter) if isinstance(value, Mapping) else None for value in values]
    own_axes = [each.rpartition(".")[2] for source in sources for each in source.axes if each.startswith(f"{axis}.")]
    texts = value_texts([ABSENT if value is None else value for value in values], own_axes)
    written = {text: cell[axis] for text, (_, cell) in zip(texts, placed, strict=True) if axis in cell}
    return {
        run.folder: cell.get(axis, written.get(text, text)) for text, (run, cell) in zip(texts, placed, strict=True)
    }


def _implied(cell: Cell, own: Sequence[Cell]) -> Cell:
    """Return the unknown values of a cell that its known ones determine, such as the model that goes with a dataset."""
    known = {axis: value for axis, value in cell.items() if value != ABSENT and axis not in (METHOD, SEED)}
    alike = [other for other in own if known.items() <= other.items()]
    values = {axis: {other[axis] for other in alike} for axis, value in cell.items() if value == ABSENT}
    return {axis: each.pop() for axis, each in values.items() if len(each) == 1}


def _with_seeds(source: Source) -> Source:
    seeds = [*(run.seed for run in source.runs), *(cell.get(SEED) for cell in source.cells[len(source.runs) :])]
    return source.updated({} if seed is None else {SEED: str(seed)} for seed in seeds)


def _place(cell: Cell) -> frozenset[tuple[str, str]]:
    return frozenset(item for item in cell.items() if item[0] != SEED)


def _with_distinct_names(sources: Sequence[Source]) -> list[Source]:
    """Add its source to the name of a method whose runs would be averaged with other runs of an earlier source."""
    taken: dict[tuple[str, frozenset[tuple[str, str]]], dict[Hashable, Run]] = {}

    def fits(run: Run, cell: Cell, suffix: str) -> bool:
        runs = taken.get((suffix, _place(cell)), {}) | {run.key: run}
        return len(by_configuration([*runs.values()])) == 1

    found = []
    for source in sources:
        suffixes = {}
        for method in {cell[METHOD] for cell in source.cells}:
            placed = [(run, cell) for run, cell in source.placed if cell[METHOD] == method]
            known = dict.fromkeys(["", *(suffix for suffix, _ in taken)])
            fitting = (suffix for suffix in known if all(fits(*pair, suffix) for pair in placed))
            suffixes[method] = next(fitting, f" ({source.name})")
        for run, cell in source.placed:
            taken.setdefault((suffixes[cell[METHOD]], _place(cell)), {})[run.key] = run
        found.append(source.updated({METHOD: cell[METHOD] + suffixes[cell[METHOD]]} for cell in source.cells))
    return found


def _unknown_notes(sources: Sequence[Source]) -> list[Note]:
    """Return a note for each axis on which some methods have no value, although their job may have had one."""
    lacking: dict[str, dict[str, None]] = {}
    for cell in (cell for source in sources if not source.is_training for cell in source.cells):
        for axis in (axis for axis, value in cell.items() if value == ABSENT and not axis.startswith("script.")):
            lacking.setdefault(axis, {})[cell[METHOD]] = None
    return [
        Note(
            "other",
            f"The {DisplayNames().words(axis)} of {first_few([*methods])} is unknown.",
            advice=f"Add a column {axis} to a table, or give a script's axis and {axis} the same label.",
        )
        for axis, methods in lacking.items()
    ]


def _difference_notes(sources: Sequence[Source]) -> list[Note]:
    """Return a note if two of kuiper's studies share a column, and differ in a setting that neither varies."""
    notes = []
    for pair in combinations([source for source in sources if source.is_training], 2):
        first, second = ({_place({**cell, METHOD: ""}): run.config for run, cell in each.placed} for each in pair)
        keys = {key for place in first.keys() & second.keys() for key in differing_keys([first[place], second[place]])}
        varied = {key for each in pair for key in differing_keys([run.config for run in each.runs])}
        if keys := keys - varied - {SEED, *_OF_METHOD}:
            notes.append(Note("other", f"{pair[0].name} and {pair[1].name} also differ in {', '.join(sorted(keys))}."))
    return notes
