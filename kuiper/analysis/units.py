"""Numbers with their units, as people say them."""

import math
from collections.abc import Iterable
from dataclasses import dataclass

from kuiper._base.byte_sizes import UNITS

_LARGER = {
    "s": ((86400.0, "days"), (3600.0, "h"), (60.0, "min")),
    "B": UNITS,
}


@dataclass(frozen=True)
class Unit:
    """The unit of a column of costs. `size` is in seconds, bytes or steps."""

    name: str
    size: float = 1.0

    @classmethod
    def of(cls, amounts: Iterable[float | None], base: str) -> Unit:
        """Return the unit that suits the smallest positive amount of seconds ("s"), bytes ("B") or steps ("")."""
        size, name = scale(min(filter(None, amounts), default=0.0), base)
        return cls(name, size)

    def number(self, amount: float, decimals: int | None = None) -> str:
        """Return an amount in this unit, without its name."""
        return number(amount / self.size) if decimals is None else f"{amount / self.size:,.{decimals}f}"

    def decimals(self, amounts: Iterable[float | None]) -> int:
        """Return the number of decimals that gives the smallest positive amount three digits."""
        smallest = min(filter(None, amounts), default=100.0) / self.size
        return max(0, 2 - math.floor(math.log10(smallest)))

    def text(self, amount: float) -> str:
        """Return an amount with this unit, such as `2.3 min`."""
        return f"{self.number(amount)} {self.name}".rstrip()


def scale(amount: float, unit: str) -> tuple[float, str]:
    """Return the divisor and the name of the unit that suits some seconds ("s") or bytes ("B")."""
    least = 2 if unit == "s" else 1
    return next((larger for larger in _LARGER.get(unit, ()) if amount >= least * larger[0]), (1.0, unit))


def duration(seconds: float) -> str:
    """Return a time as people say it: 5.2 s, 3.1 min, 12 h, 2.5 days."""
    length, unit = scale(seconds, "s")
    return f"{seconds / length:.3g} {unit}"


def number(count: float) -> str:
    """Return a mean of counts, such as steps: three digits, or all whole ones."""
    return f"{count:,.0f}" if count >= 100 else f"{count:.3g}"
