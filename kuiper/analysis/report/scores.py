"""Tables of final scores, with the worst over attacks, and heat maps of them."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from kuiper.analysis.budget import SPARSE
from kuiper.analysis.comparison.arrange import worst_case_axis
from kuiper.analysis.comparison.layout import Layout
from kuiper.analysis.comparison.request import Request
from kuiper.analysis.comparison.steps import with_worst
from kuiper.analysis.comparison.table import caption_of
from kuiper.analysis.entries import has_different_clocks
from kuiper.analysis.outcomes import COSTS
from kuiper.analysis.readout import LAST
from kuiper.analysis.report.document import Grid, Picture, sentence
from kuiper.analysis.report.heatmap import heat_map
from kuiper.analysis.study import Runs
from kuiper.analysis.tables import Table, requested_table
from kuiper.analysis.targets import target_of
from kuiper.results.notes import ADVICE

MANY = 12  # entries from which on a heat map shows more than its table


def tables(
    runs: Runs, layout: Layout, value: str | None, **options: Any
) -> Iterator[tuple[Mapping[str, str], Table, Table | None]]:
    """Yield the values that its runs share, a table, and that of the worst over attacks where these are its columns.

    There is no worst if each attack was tuned by itself, because no single configuration would have that score.

    Args:
        options: of `Request`. The target applies only to costs.
    """
    target, more = options.pop("target", None), options.get("more_values", ())
    options["baseline"] = options.get("baseline") or {}
    if COSTS.keys() & {value, *more} or (value is None and options["baseline"]):
        options["target"] = target_of(runs, target)
    has_worst = layout.columns == worst_case_axis(runs) and not options.get("baseline")
    is_recorded = any(value in row for row in runs.rows())
    for shared, part in layout.parts(runs):
        if is_recorded and any(run.evaluations for run in part) and not any(value in row for row in part.rows()):
            continue  # For example, runs without attackers have no attack success rate.
        request = Request(layout.rows, layout.columns, value, **options)
        made = requested_table(part, request)
        over_attacks = has_worst and len(made.column_values) > 1 and not more
        worst = requested_table(part, replace(request, columns="", worst_over="attack")) if over_attacks else None
        yield shared, made, worst


def score_parts(
    runs: Runs, layout: Layout, value: str | None, name: str = "scores", **options: Any
) -> list[Grid | Picture]:
    """Return each table, followed by its heat map where it has many entries or an axis of numbers."""
    parts: list[Grid | Picture] = []
    for index, (shared, made, worst) in enumerate(tables(runs, layout, value, **options), start=1):
        parts.append(grid_of(with_worst(made, worst) if worst else made, shared))
        if made.value not in COSTS and not options.get("more_values") and _wants_map(made):
            caption = sentence(shared, made.arrangement.names) + caption_of([made], with_marks=False)
            if any(entry.count and entry.remark for entry in made.cells.values()):
                caption += " An asterisk marks a mean that has a remark in the table."
            parts.append(Picture(f"{name}-{index}", caption, partial(heat_map, made)))
    return parts


def speedup_parts(runs: Runs, layout: Layout, value: str | None, **options: Any) -> list[Grid | Picture]:
    """Return one table of all speed-ups over the baseline, or the tables of the cost that `value` names."""
    if value is None:
        layout = Layout(",".join(filter(None, [*layout.apart, layout.rows])), layout.columns)
    return score_parts(runs, layout, value, "costs", **options | {"at": LAST})


def grid_of(made: Table, shared: Mapping[str, str]) -> Grid:
    """Return a table of scores as texts."""
    notes = [note for note in made.notes if note.level != ADVICE or note.code == SPARSE]
    grid = made.grid()
    return replace(grid, caption=f"{sentence(shared, made.arrangement.names)}{grid.caption}", notes=notes)


def _wants_map(made: Table) -> bool:
    if has_different_clocks(made.cells.values()):
        return False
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
