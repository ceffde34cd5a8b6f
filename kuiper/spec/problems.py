"""Problems of a spec, and the error that reports all of them at once."""

import re
import shlex
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Protocol

from kuiper.errors import SpecError

ARGUMENT = "argument `"
OVERRIDES = ("-o ", ARGUMENT)
"""Prefixes of the location of a value from the command line: an option, or a trailing argument."""
_PLAIN_OPTION = re.compile(r"-o (?=(?!key=)[\w.]+=[\w.])")
"""The flag before a specific override whose value means the same in YAML and in Hydra's syntax."""


class Kind(Enum):
    """Problems of a job that a study resolves by itself."""

    NO_ATTACKERS = auto()
    UNUSED = auto()  # A script does not refer to the key.
    BEYOND_BOUND = auto()  # The aggregator is defined only for a smaller f.


class Report(Protocol):
    """A function that records a problem of job_conf; see `Problem`."""

    def __call__(self, key: str, message: str, remedy: str, /, *overrides: str, kind: Kind | None = None) -> None: ...


@dataclass(frozen=True)
class Problem:
    """One thing wrong with a spec.

    Attributes:
        location: "conf.yml:12", or the option it came from.
        key: path of the key, "job_conf.seed"; "" when it concerns the whole file.
        message: the value and the constraint that it violates.
        remedy: the suggested fix.
        overrides: "key=value" settings of job_conf that solve a problem which the choice of algorithm causes.
    """

    location: str
    key: str
    message: str
    remedy: str
    overrides: tuple[str, ...] = ()
    kind: Kind | None = None

    @property
    def fault(self) -> str:
        """The location, key and message, without the remedy."""
        return " ".join(filter(None, (f"{self.location}:", self.key, self.message)))

    @property
    def undoes_override(self) -> bool:
        """True if `overrides` would only cancel what the user has just typed."""
        is_typed = self.location.startswith(OVERRIDES) and "=" in self.location
        return is_typed and f"{self.key.removeprefix('job_conf.')}=null" in self.overrides

    def __str__(self) -> str:
        return f"{self.fault}\n  -> {self.remedy}"


class InvalidSpec(SpecError):
    """All problems of a spec, sorted by line."""

    def __init__(self, problems: Iterable[Problem]) -> None:
        self.problems = sorted(dict.fromkeys(problems), key=lambda problem: _line(problem.location))
        remedies = dict.fromkeys(problem.remedy for problem in self.problems)
        super().__init__("\n".join(problem.fault for problem in self.problems), "\n".join(remedies))

    def __str__(self) -> str:
        solvable = [problem for problem in self.problems if problem.overrides and not problem.undoes_override]
        overrides = dict.fromkeys(override for problem in solvable for override in problem.overrides)
        options = " ".join(f"-o {shlex.quote(override)}" for override in overrides)
        solved = "all" if len(solvable) == len(self.problems) else len(solvable)
        summary = [f"These options solve {solved} of these problems: {options}"] if options else []
        paragraphs = [f"{problem.fault}\n  -> {self._as_effective(problem.remedy)}" for problem in self.problems]
        return "\n\n".join([*paragraphs, *map(self._as_effective, summary)])

    def _as_effective(self, advice: str) -> str:
        """Write `-o key=value` as a trailing argument if one has a problem, since arguments override all options."""
        has_argument = any(problem.location.startswith(ARGUMENT) for problem in self.problems)
        return _PLAIN_OPTION.sub("", advice) if has_argument else advice


def _line(location: str) -> tuple[int, int]:
    """Return a sort key that puts locations with a line number first."""
    found = re.search(r":(\d+)\Z", location)
    return (0, int(found[1])) if found else (1, 0)
