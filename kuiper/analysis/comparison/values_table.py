"""The table of several values: a group of columns for each dataset or split."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from kuiper.analysis.cells import axis_names
from kuiper.analysis.comparison.table import Table, caption_of
from kuiper.analysis.formats import Grid
from kuiper.analysis.outcomes import COSTS


@dataclass(repr=False, kw_only=True)
class ValuesTable(Table):
    """Tables with the same axes, shown as one. The inherited attributes are those of the table that has all rows."""

    parts: Sequence[Table]

    @classmethod
    def of(cls, whole: Table, parts: Sequence[Table]) -> ValuesTable:
        """Combine the tables of some values. `whole` is one of them."""
        notes = dict.fromkeys(note for part in parts for note in part.notes)
        return cls(**vars(replace(whole, notes=list(notes))), parts=parts)

    @property
    def caption(self) -> str:
        """A sentence on the numbers, and one on the marks."""
        return caption_of(self.parts)

    def records(self) -> list[dict[str, Any]]:
        """Return the records of one value after those of another, all with the same fields. `score` names the value."""
        records = [record for part in self.parts for record in part.records()]
        fields = dict.fromkeys(name for record in records for name in record)
        return [fields | record for record in records]

    def grid(self) -> Grid:
        """Return the table as texts, with a column for each value below the heading of each dataset or split."""
        keys = [*map(self.arrangement.names.key, axis_names(self.rows))] or [""]
        shown = [(column, part) for column in self.column_values for part in self.parts if column in part.column_values]
        has_targets = len({part.target for part in self.parts} - {None}) > 1
        header = [
            f"{part.heading} to {part.target}" if has_targets and part.target else part.heading for _, part in shown
        ]
        above = [*[""] * len(keys), *(self._group(column) for column, _ in shown)]
        rows = []
        for row in self.row_values:
            names = [(name, False) for name in self.arrangement.row_text(row)]
            rows.append([*names, *(part.cell_text(row, column) for column, part in shown)])
        return Grid([*keys, *header], rows, self.caption, self.notes, len(keys), above if any(above) else ())

    def _group(self, column: str) -> str:
        heading = ", ".join(self.arrangement.column_text(column, with_key=True))
        costs = [part for part in self.parts if part.value in COSTS]
        return costs[0].with_target(heading, column) if costs else heading
