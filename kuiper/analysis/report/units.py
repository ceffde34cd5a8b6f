"""Numbers with their units, as people say them."""

from __future__ import annotations


def duration(seconds: float) -> str:
    """Return a time as people say it: 5.2 s, 3.1 min, 12 h, 2.5 days."""
    for length, unit in ((86400.0, "days"), (3600.0, "h"), (60.0, "min")):
        if seconds >= 2 * length:
            return f"{seconds / length:.3g} {unit}"
    return f"{seconds:.3g} s"


def size(count: float) -> str:
    """Return a number of bytes as people say it: 1.2 MB."""
    for length, unit in ((1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")):
        if count >= length:
            return f"{count / length:.3g} {unit}"
    return f"{count:.0f} B"


def number(count: float) -> str:
    """Return a mean of counts, such as steps: three digits, or all whole ones."""
    return f"{count:,.0f}" if count >= 100 else f"{count:.3g}"
