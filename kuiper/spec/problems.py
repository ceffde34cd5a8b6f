"""Problems of a spec, and the error that reports all of them at once."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from kuiper.errors import SpecError

Report = Callable[[str, str, str], None]
"""A function that records a problem of job_conf, given its key, message and remedy."""


@dataclass(frozen=True)
class Problem:
    """One thing wrong with a spec.

    Attributes:
        location: "conf.yml:12", or the option it came from.
        key: path of the key, "job_conf.seed"; "" when it concerns the whole file.
        message: the value and the constraint that it violates.
        remedy: the suggested fix.
    """

    location: str
    key: str
    message: str
    remedy: str

    @property
    def fault(self) -> str:
        """The location, key and message, without the remedy."""
        return " ".join(filter(None, (f"{self.location}:", self.key, self.message)))

    def __str__(self) -> str:
        return f"{self.fault}\n  -> {self.remedy}"


class InvalidSpec(SpecError):
    """All problems of a spec, sorted by line."""

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems = sorted(dict.fromkeys(problems), key=lambda problem: _line(problem.location))
        remedies = dict.fromkeys(problem.remedy for problem in self.problems)
        super().__init__("\n".join(problem.fault for problem in self.problems), "\n".join(remedies))

    def __str__(self) -> str:
        return "\n\n".join(str(problem) for problem in self.problems)


def _line(location: str) -> tuple[int, int]:
    """Return a sort key that puts locations with a line number first."""
    found = re.search(r":(\d+)\Z", location)
    return (0, int(found[1])) if found else (1, 0)
