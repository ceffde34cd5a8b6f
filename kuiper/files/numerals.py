"""Numbers written with a decimal point or a decimal comma, with or without thousands separators."""

import re
import unicodedata
from collections.abc import Sequence

_GROUPED = {
    mark: re.compile(rf"[+-]?[1-9]\d{{0,2}}([{other} '\u2019])\d{{3}}(?:\1\d{{3}})*(?:[{mark}]\d*)?")
    for mark, other in (".,", ",.")
}


def parse(text: str, mark: str) -> float | None:
    """Return the value of `text` if `mark` ("." or ",") is the decimal mark, or None if it is not such a number."""
    text = text.strip()
    if not text.isascii():  # no-break spaces, full-width characters and the minus sign, but not superscripts
        text = "".join(one if one.isnumeric() else unicodedata.normalize("NFKC", one) for one in text)
        text = text.replace("\u2212", "-")
    if grouped := _GROUPED[mark].fullmatch(text):
        text = text.replace(grouped[1], "")
    if mark == "," and "." in text:
        return None
    try:
        return float(text.replace(mark, "."))
    except ValueError:
        return None


def is_number(text: str) -> bool:
    """Return True if `text` is a number with either decimal mark."""
    return parse(text, ".") is not None or parse(text, ",") is not None


def decimal_mark(cells: Sequence[object]) -> str:
    """Return the decimal mark of the first cell that has only one reading, such as 0,5 but not 1,500; else ""."""
    if "." not in (text := "".join(map(str, cells))) and "," not in text:  # faster than the loop
        return ""
    for cell in cells:
        if isinstance(cell, str) and ("." in cell or "," in cell):
            marks = [mark for mark in ".," if parse(cell, mark) is not None]
            if len(marks) == 1:
                return marks[0]
    return ""


def parse_bytes(text: str) -> float | None:
    """Parse '500kB', '1.5 GB' or '64MiB' as bytes; return None for anything else."""
    found = re.fullmatch(r"(\d{1,18}(?:\.\d+)?)\s*(?:([kKMGT])(i?))?B", text.strip())
    if not found:
        return None
    power = " KMGT".index((found[2] or " ").upper())
    return float(round(float(found[1]) * (1024 if found[3] else 1000) ** power))
