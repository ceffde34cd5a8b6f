"""Matching of the columns that a reader needs to those that a file has."""

import re
import unicodedata
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache

from kuiper.files.messages import FileError, quote, warn

_UNNAMED = re.compile(r"\s*|Unnamed: \d+(\.\d+)?|__index_level_\d+__")


@lru_cache(1 << 14)
def fold(name: str) -> str:
    """Return a name without letter case, spaces and punctuation, so that `Client ID` equals `client_id`."""
    return re.sub(r"[\s_.#'\"\ufeff-]+", "", unicodedata.normalize("NFKC", name).casefold())


def is_unnamed(name: str) -> bool:
    """Return True for an empty column name, and for the names that pandas gives to an index column."""
    return bool(_UNNAMED.fullmatch(name))


@dataclass(frozen=True)
class Columns:
    """The columns to read from a table.

    Attributes:
        required: columns that the file must have.
        optional: columns that are read if the file has them.
        aliases: other accepted names of a column, in order of preference.
        layouts: column orders to assume, with a warning, where names are not recognized; one per table width.
        others: also read every other named column, under its name in the file.
        ignore_rest: if the columns come first in the file, ignore whatever follows them in a row.
        unused: names of columns that are not read, and that must not be taken for another column by position.
        fallbacks: names such as "label" that can mean several columns. A layout that fits comes first.
        keeps_empty_rows: a row of empty cells in delimited text is data. Blank lines are still skipped.
    """

    required: Sequence[str] = ()
    optional: Sequence[str] = ()
    aliases: Mapping[str, Sequence[str]] = field(default_factory=dict)
    layouts: Sequence[Sequence[str]] = ()
    others: bool = False
    ignore_rest: bool = False
    unused: Sequence[str] = ()
    fallbacks: Mapping[str, Sequence[str]] = field(default_factory=dict)
    keeps_empty_rows: bool = False

    def matches(self, header: Sequence[str]) -> dict[str, list[int]]:
        """Return the positions at which `header` names each column. An exact name wins over other spellings."""
        by_name: dict[str, list[int]] = {}
        for position, cell in enumerate(header):
            by_name.setdefault(fold(cell) or cell, []).append(position)
        wanted, found = dict.fromkeys((*self.required, *self.optional)), {}
        for name in wanted:
            for spelling in (name, *self.aliases.get(name, ())):
                similar = by_name.get(fold(spelling) or spelling, [])
                exact = [at for at in similar if header[at].strip() == spelling]
                if positions := exact or [at for at in similar if header[at].strip() not in wanted]:
                    found[name] = positions
                    break
        return found

    def locate(
        self, first_row: Sequence[str], location: object, is_header: bool = True, index: Collection[str] = ()
    ) -> dict[str, int]:
        """Return the position of each column to read. Those of the `index` are read only if they are asked for.

        Raises:
            FileError: a required column is missing, or a column appears twice.
        """
        matches = self.matches(first_row) if is_header else {}
        if self.others:
            taken = {at for positions in matches.values() for at in positions}
            for at, cell in enumerate(first_row):
                if at not in taken and not is_unnamed(cell) and cell not in index:
                    matches.setdefault(cell.strip(), []).append(at)
        for name, positions in matches.items():
            if len(positions) > 1:
                raise FileError(location, f"has {len(positions)} columns named {quote(name)}", "rename all but one")
        found = {name: positions[0] for name, positions in matches.items()}
        if assumed := self._by_position(first_row, found, is_header):
            order = ", ".join(f"column {at + 1} ({quote(first_row[at])}) as {name}" for name, at in assumed.items())
            cause = "is taken for a header with unknown names" if is_header else "has no header"
            warn(location, f"{cause}; reading by position: {order}")
            found |= assumed
        if is_header:
            loose = Columns(list(self.fallbacks), aliases=self.fallbacks).matches(first_row)
            found |= {name: at for name, (at, *_) in loose.items() if name not in found and at not in assumed.values()}
        if missing := [name for name in self.required if name not in found]:
            raise FileError(
                location,
                f"has no {quote(missing[0])} column; its columns are {quote(list(first_row), 300)}",
                f"name the columns in a header: {quote(','.join(self.required), 200)}",
            )
        return found

    def _by_position(self, first_row: Sequence[str], found: Mapping[str, int], is_header: bool) -> dict[str, int]:
        """Return the positions of the unrecognized columns, from a layout that agrees with the recognized ones."""
        if any(found.keys() >= set(layout) for layout in self.layouts):
            return {}
        positions = [at for at, cell in enumerate(first_row) if not (is_header and is_unnamed(cell))]
        for layout in self.layouts:
            fits = len(layout) == len(positions) or (self.ignore_rest and len(layout) < len(positions))
            assumed = dict(zip(layout, positions, strict=False))
            contradicted = is_header and any(
                fold(first_row[at]).startswith(fold(other)) and name not in found
                for name, at in assumed.items()
                for other in {*layout, *self.unused} - {name}
            )
            if fits and found.items() <= assumed.items() and not contradicted:
                return {name: at for name, at in assumed.items() if name not in found}
        return {}
