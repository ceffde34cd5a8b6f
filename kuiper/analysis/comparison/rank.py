"""Step 4: the best entry of each column, significance, and speed-ups over the baseline."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from kuiper.analysis.cells import CONDITIONS, axis_names, joined
from kuiper.analysis.comparison.arrange import Arrangement, Position
from kuiper.analysis.comparison.measure import Measurement
from kuiper.analysis.entries import Entry, mark_best, speedup_bound
from kuiper.analysis.runs import FOREIGN
from kuiper.analysis.study import Runs
from kuiper.results.display_names import ABSENT


@dataclass(frozen=True)
class Ranking:
    """Entries with their `best`, `p_value` and `speedup`, and the position of the baseline of each that has one."""

    entries: dict[Position, Entry]
    bases: Mapping[Position, Position]


def rank(runs: Runs, arrangement: Arrangement, measurement: Measurement) -> Ranking:
    """Compare each entry with its baseline, and with the best of its column."""
    known = [entry for entry in measurement.entries.values() if entry.program != FOREIGN]
    most = max((entry.total for entry in known or measurement.entries.values()), default=0)
    entries = {position: replace(entry, most_seeds=most) for position, entry in measurement.entries.items()}
    bases = _bases(runs, arrangement) if arrangement.baseline else {}
    for position, base in bases.items():
        own, theirs = entries[position].mean, entries[base].mean
        if own and theirs and (bound := speedup_bound(entries[position], entries[base])) is not None:
            entries[position].speedup, entries[position].speedup_bound = theirs / own, bound
    for column in arrangement.column_parts:
        mark_best([*column_entries(entries, arrangement, column).values()], measurement.score)
    return Ranking(entries, bases)


def column_entries(entries: Mapping[Position, Entry], arrangement: Arrangement, column: str) -> dict[str, Entry]:
    """Return the entries of one column by their rows, in order."""
    return {row: entries[row, column] for row in arrangement.row_parts if (row, column) in entries}


def _bases(runs: Runs, arrangement: Arrangement) -> dict[Position, Position]:
    """Pair each entry with the one that has the baseline's values, and its own on the other axes."""
    matched = ",".join(_matched_axes(runs, arrangement))
    cells = [*map(runs.cell, runs)]
    positions = {joined(cell, matched): arrangement.position(cell) for cell in cells}
    bases = {}
    for cell in (*cells, *runs.gaps):
        if base := positions.get(joined({**cell, **arrangement.baseline}, matched)):
            bases[arrangement.position(cell)] = base
    return bases


def _matched_axes(runs: Runs, arrangement: Arrangement) -> list[str]:
    """Return the axes that identify a baseline. Tuned keys, and settings that only follow the method, do not."""
    shown = axis_names(f"{arrangement.rows},{arrangement.columns}")
    bases = runs.where(arrangement.baseline)
    shown = [axis for axis in shown if bases.axes.get(axis) != [ABSENT] or axis in arrangement.baseline]
    untuned = set(shown) - set(runs.chosen_axes)

    def follows(axis: str) -> bool:
        return runs.is_bound(axis, untuned if axis in runs.chosen_axes else arrangement.baseline)

    return [axis for axis in shown if axis in (*arrangement.baseline, *CONDITIONS) or not follows(axis)]
