"""Tables of final scores, with the worst over attacks, and heat maps of them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from kuiper.analysis.report.document import Grid, Picture
from kuiper.analysis.report.heatmap import heat_map
from kuiper.analysis.report.layout import Layout, sentence
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import Table, table
from kuiper.analysis.tuning import Choice
from kuiper.cluster.study.search.state import AT_EDGE

MANY = 12  # entries from which on a heat map shows more than its table


def tables(runs: Runs, layout: Layout, value: str | None) -> Iterator[tuple[Mapping[str, str], Table, Table | None]]:
    """Yield the values that its runs share, a table, and that of the worst over attacks where these are its columns."""
    for shared, part in layout.parts(runs):
        made = table(part, layout.rows, layout.columns, value)
        over_attacks = layout.columns == "attack" and len(made.column_values) > 1
        yield shared, made, table(part, layout.rows, "", value, worst_over="attack") if over_attacks else None


def score_parts(runs: Runs, layout: Layout, value: str | None, name: str = "scores") -> list[Grid | Picture]:
    """Return each table, followed by its heat map where it has many entries or an axis of numbers."""
    parts: list[Grid | Picture] = []
    for index, (shared, made, worst) in enumerate(tables(runs, layout, value), start=1):
        parts.append(grid_of(made, shared, worst))
        if _wants_map(made):
            caption = f"{sentence(shared)}{made.caption.partition(' Bold:')[0]}"
            if any(entry.count and entry.remark for entry in made.cells.values()):
                caption += " An asterisk marks a mean that lacks some seeds."
            if any(entry.degraded_included for entry in made.cells.values()):
                caption += " It also marks scores of degraded runs."
            if any(entry.ended_early for entry in made.cells.values()):
                caption += " It also marks scores of runs that ended early."
            if any(entry.caveats for entry in made.cells.values()):
                caption += " It also marks scores of runs with a caveat."
            parts.append(Picture(f"{name}-{index}", caption, partial(heat_map, made)))
    return parts


def grid_of(made: Table, shared: Mapping[str, str], worst: Table | None = None) -> Grid:
    """Return a table of scores as texts, with the worst over attacks as its last column."""
    corner = made.rows.replace(",", ", ") + (f" \\ {made.columns}" if made.columns else "")
    header = [corner, *(made.column_values if made.columns else [made.score.label])]
    rows = []
    for row in made.row_values:
        found = [made.cells.get((row, column)) for column in made.column_values]
        if worst:
            found.append(worst.cells.get((row, "")))
        rows.append([(row or "all runs", False), *((made.entry_text(one), bool(one and one.best)) for one in found)])
    notes = list(made.notes)
    if worst:
        header.append("worst")
        notes += [note for note in worst.notes if note not in notes]
        notes.append("The last column is the worst attack of each seed, then the mean over the seeds.")
    notes = [note for note in notes if AT_EDGE not in note]  # These are warnings at the top of the report.
    return Grid(header, rows, f"{sentence(shared)}{made.caption}", notes)


def choice_grid(runs: Runs, choices: Sequence[Choice]) -> Grid:
    """Return what was chosen for each method, and the score of every value that was tried."""
    first = choices[0]
    differing = [axis for axis in first.method if len({choice.method[axis] for choice in choices}) > 1]
    values = runs.axes[first.over]
    rows = []
    for choice in choices:
        best = choice.chosen if choice.tried[choice.chosen].count else "none"
        tried = [(_tried(choice, value), value == best) for value in values]
        rows.append([*((choice.method[axis], False) for axis in differing), (best, best != "none"), *tried])
    worst = f", the worst over {first.worst_over}" if first.worst_over else ""
    counts = sorted({entry.count for choice in choices for entry in choice.tried.values()})
    caption = (
        f"{first.over} with the best {first.by.label}{worst}, mean over {counts[-1]} "
        f"seed{'s' if counts[-1] != 1 else ''}; and what the other values gave. Bold: chosen."
    )
    return Grid([*differing, "chosen", *values], rows, caption, keys=len(differing))


def _tried(choice: Choice, value: str) -> str:
    entry = choice.tried.get(value)
    if entry is None:
        return "–"
    return entry.mean_text(choice.by)


def _wants_map(made: Table) -> bool:
    numeric = [
        values for values in (made.row_values, made.column_values) if len(values) > 2 and all(map(_is_number, values))
    ]
    return min(len(made.row_values), len(made.column_values)) > 1 and (
        bool(numeric) or len(made.row_values) * len(made.column_values) >= MANY
    )


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True
