"""Rows of a table in memory, and the conversion of their cells to text, labels and numbers."""

import math
import re
import unicodedata
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from numbers import Number
from pathlib import Path
from typing import Any

from kuiper.files import numerals
from kuiper.files.messages import FileError, quote, warn

MISSING = ("", "NA", "N/A", "n/a", "#N/A", "<NA>", "NaN", "nan", "NULL", "null", "None", "?")
"""The ways to write a missing number."""
BOOLEANS = {"false": 0.0, "true": 1.0}
_WHOLE_FLOAT = re.compile(r"-?\d+\.0")
_SCIENTIFIC = re.compile(r"-?\d(?:[.,](\d+))?[eE]\+(\d\d)", re.ASCII)  # but not 2E5 or 1e10, which may be names


@dataclass
class Origin:
    """State shared by the batches of one file.

    Attributes:
        separator: the field separator, or "" if the file is not delimited text.
        mark: the decimal mark that the first rows show, or "".
        has_lines: False if positions are row numbers, as in Parquet.
        marks: the decimal mark of each column, once a cell has shown it.
        gaps: the columns whose empty cells have been reported.
        rounded: the columns whose rounded identifiers have been reported.
    """

    path: str | Path
    separator: str = ""
    mark: str = ""
    has_lines: bool = True
    marks: dict[str, str] = field(default_factory=dict)
    gaps: set[str] = field(default_factory=set)
    rounded: set[str] = field(default_factory=set)


@dataclass
class Table:
    """A table, or one batch of its rows. Conversions raise `FileError` with the file, line, column and value.

    Attributes:
        columns: the raw cells by column name: strings from delimited text, Python values from JSON and Parquet.
        lines: the line on which each row starts.
    """

    origin: Origin
    columns: dict[str, Sequence[Any]]
    lines: Sequence[int]

    def __len__(self) -> int:
        return len(self.lines)

    def __contains__(self, name: str) -> bool:
        return name in self.columns

    def location(self, row: int) -> str:
        """Return `file:line` for a row of this batch."""
        return f"{self.origin.path}{':' if self.origin.has_lines else ', row '}{self.lines[row]}"

    def error(self, row: int, name: str, cause: str, remedy: str = "correct the value or remove the row") -> FileError:
        """Return an error about one cell: "file:line: NAME is VALUE, CAUSE"."""
        cell = self.columns[name][row]
        value = "empty" if cell is None or not str(cell).strip() else "missing" if cell != cell else quote(cell)
        return FileError(self.location(row), f"{name} is {value}, {cause}", remedy)

    def texts(self, name: str) -> list[str]:
        """Return a column of free text with composed accents (NFC). A missing value is "", with a warning."""
        texts = [unicodedata.normalize("NFC", cell) for cell in self._strings(name)]
        return self._report_gap(name, texts, "such rows are kept, with an empty text")

    def paths(self, name: str) -> list[str]:
        """Return a column of file names without surrounding spaces. An empty cell is an error."""
        return self._filled(name, list(map(str.strip, self._strings(name))))

    def labels(self, name: str, *, allow_empty: bool = False, quiet: bool = False) -> list[str]:
        """Return a column of identifiers, such as classes or clients, in the form that `label` gives them.

        Equal labels of a batch are one object, so a long column takes little memory.

        Args:
            allow_empty: return "" for an empty cell, with a warning, instead of raising an error.
            quiet: leave out that warning.
        """
        cells = self._strings(name)
        cleaned = {cell: label(cell) for cell in set(cells)}
        labels = list(map(cleaned.__getitem__, cells))
        if name not in self.origin.rounded and any(map(_may_be_rounded, cleaned)):
            self.origin.rounded.add(name)
            row = list(map(_may_be_rounded, cells)).index(True)
            cause = f"{name} is {quote(cells[row])}, so a spreadsheet may have rounded different values to one"
            warn(self.location(row), f"{cause}; export the column with all its digits")
        if all(cleaned.values()) or (allow_empty and quiet):
            return labels
        if allow_empty:
            return self._report_gap(name, labels, "all rows without one count as having the same")
        return self._filled(name, labels)

    def numbers(self, name: str, *, missing: float | None = None, whole: bool = False) -> list[float]:
        """Return a column of finite numbers.

        True and False are 1 and 0. An empty cell becomes `missing`, or is an error if that is None. If `missing` is
        NaN, it also stands for NA, ? and the other ways to write a missing number. With `whole`, 1,500 is 1500.
        """
        cells, origin = self.columns[name], self.origin
        mark = origin.marks[name] = origin.marks.get(name) or numerals.decimal_mark(cells)
        mark = mark or origin.mark
        # Spreadsheets write semicolons in the locales where 1.234 means 1234.
        if mark == "." or (not mark and origin.separator != ";"):
            with suppress(ValueError, TypeError, OverflowError):
                values = list(map(float, cells))
                if math.isfinite(sum(values)):
                    return values
        return [self._number(row, name, mark, missing, whole) for row in range(len(cells))]

    def integers(self, name: str, *, minimum: int = -(2**63)) -> list[int]:
        """Return a column of whole numbers that fit int64. They may be written as 12, 12.0 or 1.2e1."""
        with suppress(ValueError):
            whole = list(map(int, self._strings(name)))
            if minimum <= min(whole) and max(whole) < 2**63:
                return whole
        values = self.numbers(name, whole=True)
        for row, value in enumerate(values):
            if not value.is_integer() or abs(value) >= 2**53:
                raise self.error(row, name, "which is too large" if value.is_integer() else "but must be an integer")
            if value < minimum:
                raise self.error(row, name, f"but must be at least {minimum}")
        return list(map(int, values))

    def _number(self, row: int, name: str, mark: str, missing: float | None, whole: bool) -> float:
        cell = self.columns[name][row]
        if not isinstance(cell, str):
            cell, mark = "" if cell is None else str(int(cell) if isinstance(cell, bool) else cell), "."
        if missing is not None and cell.strip() in (MISSING if math.isnan(missing) else ("",)):
            return missing
        if (value := BOOLEANS.get(cell.strip().lower())) is not None:
            return value
        value = numerals.parse(cell, mark or ".")
        if value is None and numerals.is_number(cell):
            raise self.error(row, name, f"but other numbers have the decimal mark {mark!r}", "use one decimal mark")
        if value is None or not math.isfinite(value):
            raise self.error(row, name, "but must be a finite number")
        semicolons = self.origin.separator == ";"
        # A value such as "1,2" in another column may be a list, which is too little evidence to read 1.234 as 1234.
        weak = mark == "," and "." in cell and not semicolons and not self.origin.marks[name]
        if weak or (not mark and ("," in cell or semicolons)):
            other = numerals.parse(cell, "." if weak else ",")
            if other is not None and other != value:
                low, high = sorted((value, other), key=abs)
                if whole and not low.is_integer():
                    return high
                raise self.error(row, name, f"which can mean {low:g} or {high:g}", f"write {low:.4f} or {high:g}")
        return value

    def _strings(self, name: str) -> Sequence[str]:
        cells = self.columns[name]
        if self.origin.separator:
            return cells
        for row, cell in enumerate(cells):
            if isinstance(cell, list | dict | bytes):
                raise self.error(row, name, "but must be text or a number")
        return ["" if cell is None or cell != cell else str(cell) for cell in cells]  # pandas writes NaN for missing

    def _report_gap(self, name: str, values: list[str], effect: str) -> list[str]:
        if name not in self.origin.gaps and not all(values):
            self.origin.gaps.add(name)
            warn(self.location(values.index("")), f"{name} is empty; {effect}")
        return values

    def _filled(self, name: str, values: list[str]) -> list[str]:
        if not all(values):
            raise self.error(values.index(""), name, "but every row needs one", "fill it in or remove the row")
        return values


def is_text(cell: Any) -> bool:
    """Return True for a cell that is neither a number, a boolean, a list nor missing."""
    if isinstance(cell, str):
        return not (cell.strip() in MISSING or cell.strip().lower() in BOOLEANS or numerals.is_number(cell))
    return not isinstance(cell, Number | list | None)


def label(text: str) -> str:
    """Return an identifier without surrounding spaces, with composed accents, and with 3.0 or 3.0E+00 written as 3."""
    if text.isascii() and text.isalnum():
        return text
    text = unicodedata.normalize("NFC", text.strip().strip("\0\ufeff\u200b"))
    if "+" in text and _SCIENTIFIC.fullmatch(text):
        value = Decimal(text.replace(",", "."))
        return str(int(value)) if value == int(value) and abs(value) < 2**53 else text
    return text[:-2] if _WHOLE_FLOAT.fullmatch(text) else text


def _may_be_rounded(text: str) -> bool:
    """Return True for a number such as 1.23E+11, which lacks its last digits. R's 1e+05, in lower case, is exact."""
    found = _SCIENTIFIC.fullmatch(text.strip()) if "E+" in text else None
    return found is not None and len(found[1] or "") < int(found[2])


def has_padded_twins(texts: Iterable[str]) -> bool:
    """Return True if two names differ only in leading zeros, as 007 and 7 do. They must not be read as numbers."""
    digits = {text.strip() for text in texts if text.strip().isdecimal()}
    return len({text.lstrip("0") for text in digits}) < len(digits)


def warn_of_similar(labels: Iterable[str], location: object, name: str) -> None:
    """Warn if two labels differ only in letter case, character width or a final period. They stay distinct."""
    seen: dict[str, str] = {}
    for one in dict.fromkeys(labels):
        other = seen.setdefault(label(unicodedata.normalize("NFKC", one)).casefold().rstrip("."), one)
        if other != one and max(len(one), len(other)) > 1:  # "a" and "A" are ordinary classes of characters
            warn(location, f"{name} has both {quote(other)} and {quote(one)}, which count as different values")
            return
