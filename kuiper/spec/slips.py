"""Guess of the value that a user meant, from common slips in YAML."""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import yaml

QUOTES = "“”„‟‘’‚«»‹›"
"""Quotation marks of word processors, which mean nothing in YAML."""
_INVISIBLE = re.compile("[\u00a0\u1680\u180e\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]")
_MAX_RANGE = 50
"""Numbers of a range that are written out."""


def meant(kind: str, value: Any, fits: Callable[[Any], bool]) -> str:
    """ "; did you mean ...?", or "" where nothing similar would do.

    Args:
        kind: of the key, see `kuiper.spec.key.Key`.
        value: that does not fit.
        fits: whether another one would.
    """
    if kind == "text" and isinstance(value, float):
        return "; put it in quotes"
    for other in _candidates(kind, value):
        if (type(other), other) != (type(value), value) and fits(other):
            return f"; did you mean {_yaml(other)}?"
    return ""


def invisible(text: str) -> str:
    """The name of the first invisible character of a text other than a space, as U+00A0; "" without one."""
    found = _INVISIBLE.search(text)
    return f"U+{ord(found[0]):04X}" if found else ""


def _yaml(value: Any) -> str:
    if isinstance(value, float):
        return f"{value:g}"
    return str(yaml.safe_dump(value, default_flow_style=True, width=1000)).removesuffix("\n...\n").strip()


def _candidates(kind: str, value: Any) -> Iterator[Any]:
    """Other readings, the likeliest first."""
    if isinstance(value, str):
        text = _INVISIBLE.sub(" ", value).strip(f" \t;'\"{QUOTES}").replace("−", "-")
        if kind == "text":
            yield from (text, re.sub(r"\s*[:.]+\s*", "-", text), re.sub(r"[^A-Za-z0-9._-]+", "-", text).strip("-._"))
        yield from (text, text.lower(), re.sub(r"\s+", "", text).lower())
        if kind in ("int", "float"):
            yield from _numbers(text)
        elif kind == "list":
            yield from _ranges(text)
            parts = [part for part in re.split(r"[,;\s]+", text) if part]
            if parts and all(map(_is_host, parts)):
                yield [part if ":" in part else yaml.safe_load(part) for part in parts]  # host:2 is text
        if kind != "bool" and text.lower() in ("no", "off", "false", "none", "never"):
            yield from (None, "none")
    elif isinstance(value, bool):
        yield from (str(value).lower(), None if value is False else value)
    elif isinstance(value, int | float) and abs(value) < 1e18:
        if value == int(value) != 1:  # 1.0 may be a share, which means all
            yield int(value)
        yield from (str(value), f"{value}-{value}", [value])
    elif isinstance(value, list):
        if kind == "list":
            yield [number for item in value for number in next(_ranges(str(item)), [item])]
        elif len(value) == 1:
            yield value[0]


def _is_host(text: str) -> bool:
    """True for host, host:2 and an IPv6 address."""
    host, colon, count = text.partition(":")
    counted = not colon or ":" in count or (bool(host) and re.fullmatch(r"0*[1-9]\d{0,3}", count) is not None)
    return counted and re.fullmatch(r"[\w.:-]+", text) is not None


def _ranges(text: str) -> Iterator[list[int]]:
    """1-3 and 1..3 and 1:3 and "1 to 3" and range(3), and whole numbers in brackets of another kind."""
    numbers = [int(number) for number in re.findall(r"\d{1,18}", text)]
    if re.fullmatch(r"\d+\s*(-|–|\.{2,3}|…|:|to)\s*\d+", text):
        numbers = list(range(numbers[0], min(numbers[1], numbers[0] + _MAX_RANGE) + 1))
    elif re.fullmatch(r"range\(\s*\d+\s*(,\s*\d+\s*)?\)", text):
        first = numbers[0] if len(numbers) > 1 else 0
        numbers = list(range(first, min(numbers[-1], first + _MAX_RANGE)))
    elif not re.fullmatch(r"[(<]?\s*\d+(\s*(,|;|and|\s)\s*\d+)*\s*[)>]?", text):
        return
    if 0 < len(numbers) < _MAX_RANGE:
        yield numbers


def _numbers(text: str) -> Iterator[Any]:
    """0,05 and 1_000, and a number in quotes."""
    is_whole = re.fullmatch(r"[-+]?\d{1,3}([_, ']\d{3})+", text)
    number = re.sub(r"[_, ']", "", text) if is_whole else text.replace(",", ".")
    for convert in (int, float):
        with suppress(ValueError):
            yield convert(number)
