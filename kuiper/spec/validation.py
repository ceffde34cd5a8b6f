"""Check and convert a value against the declaration of its key, and word the message if it is invalid."""

import math
import re
from dataclasses import replace
from typing import Any

from kuiper.files.messages import quote
from kuiper.files.numerals import parse_bytes
from kuiper.spec import slips
from kuiper.spec.key import Key

_NAMES = {
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "text": "text",
    "list": "a list",
    "mapping": "a mapping",
    "seconds": "a time such as 30s, 5m, 2h or 1d (a number alone: seconds)",
    "bytes": "a size such as 500kB, 15MB or 2GB (a number alone: bytes)",
    "any": "a number, a text, or true or false",
    "choice": "a name or {name: {parameter: value}}",
}
_MAX_SECONDS = 30 * 365 * 86400.0  # timers and certificates overflow on much longer times
_TOO_LARGE = {"int": 2.0**63, "float": 3.4e38}
"""Exclusive limits on absolute values: the ranges of int64 and float32."""
_TYPES: dict[str, Any] = {"bool": bool, "list": list, "mapping": dict, "choice": dict | str}
_UNITS = {"": 1.0, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def expects(key: Key) -> str:
    """Describe the values that a key allows."""
    if key.kind == "list":
        if key.choices:
            return "a list of any of " + ", ".join(key.choices) + ", {_target_: ...}" * key.inline_items
        each = f"a list, each item {_NAMES[key.items]}{_range(key)}" if key.items else "a list"
        return f"a list of {key.shape}" if key.shape else each
    if key.choices:
        return "one of " + ", ".join(map(str, key.choices))
    text = (key.shape or _NAMES[key.kind]) + (_range(key) if key.kind in ("int", "float") else "")
    if key.kind == "seconds":
        bounds = _range(key) + (" seconds" if key.high is not None else "")
        below = "" if key.high is not None else f"{' and' if bounds else ''} below 30 years"
        text = text.replace("a time", f"a time{bounds}{below},", 1)
    for literal in key.literals:
        text += f", or {literal}"
    return text + (", or empty" if key.null else "")


def _range(key: Key) -> str:
    """Describe the bounds of a number, such as " of at least 1"; return "" if it has none."""
    if key.low is not None and key.high is not None:
        return f" from {key.low} to {key.high}"
    if key.low is not None:
        return f" of at least {key.low}"
    if key.above is not None:
        return f" above {key.above}"
    return f" of at most {key.high}" if key.high is not None else ""


def check(key: Key, value: Any) -> tuple[Any, str]:
    """Return the value converted to the key's type, and a message ("is -1, and must be ...") or "" if it is valid."""
    checked, wrong = _check(key, value)
    if wrong:
        meant = slips.meant(key.kind, value, lambda other: not _check(key, other)[1])
        if key.several and not meant:
            each = replace(key, kind="list", items=key.kind)
            meant = slips.meant("list", value, lambda other: not _check(each, other)[1])
        wrong += meant
    return checked, wrong


def default_of(key: Key) -> Any:
    """Return the default of a key as `check` would convert it: "2GB" becomes 2e9."""
    return _convert(key.kind, key.default) if key.kind in ("float", "seconds", "bytes") else key.default


def _check(key: Key, value: Any) -> tuple[Any, str]:
    if (value is None and key.null) or (isinstance(value, str) and value in key.literals):
        return value, ""
    wrong = f"is {shown(value)}, and must be {expects(key)}"
    if key.kind == "list" and key.items and isinstance(value, list):
        item = Key(key.items, low=key.low, high=key.high, choices=key.choices, pattern=key.pattern, shape=key.shape)
        checked = [
            (one, "") if key.inline_items and isinstance(one, dict) and "_target_" in one else _check(item, one)
            for one in value
        ]
        bad = next((index for index, one in enumerate(checked) if one[1]), None)
        if bad is not None:
            return value, f"has an item that {checked[bad][1]} (item {bad}, counted from 0)"
        return [one[0] for one in checked], ""
    if isinstance(value, int | float) and _TOO_LARGE.get(key.kind, math.inf) <= abs(value) < math.inf:
        return value, f"is {shown(value)}, and must be below {_TOO_LARGE[key.kind]:.2g}"
    converted = _convert(key.kind, value)
    if converted is None or (key.choices and converted not in key.choices):
        return value, wrong
    if key.pattern and not re.fullmatch(key.pattern, converted):
        return value, wrong
    if key.kind in ("int", "float", "seconds"):
        low = (key.low is not None and converted < key.low) or (key.above is not None and converted <= key.above)
        if low or (key.high is not None and converted > key.high):
            return value, wrong
    return converted, ""


def shown(value: Any) -> str:
    """Format a value for a message, in at most 60 characters."""
    return "empty" if value is None else quote(value)


def seconds(text: str) -> float | None:
    """Parse '30s', '1.5h' or '200ms' as seconds; return None for anything else."""
    found = re.fullmatch(r"(\d+(?:\.\d+)?)\s*(ms|s|m|h|d|)", text.strip())
    return float(found[1]) * _UNITS[found[2]] if found else None


def _convert(kind: str, value: Any) -> Any:
    """Convert a value to `kind`; return None if it has another type. A bool does not count as a number."""
    number = isinstance(value, int | float) and not isinstance(value, bool) and abs(value) < math.inf
    match kind:
        case "int":
            return value if number and isinstance(value, int) else None
        case "float":
            return float(value) if number else None
        case "seconds":
            time = seconds(value) if isinstance(value, str) else value if number else None
            return None if time is None or time > _MAX_SECONDS else float(time)
        case "bytes":
            if isinstance(value, str):
                return parse_bytes(value)
            return float(value) if number and 0 <= value < 2**63 else None
        case "text":
            return value if isinstance(value, str) and "\x00" not in value else None
        case "bool" | "list" | "mapping" | "choice":
            return value if isinstance(value, _TYPES[kind]) else None
    return value if number or isinstance(value, str | bool) else None
