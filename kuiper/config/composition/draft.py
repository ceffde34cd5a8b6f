"""The state of one composition: the choices so far, and the problems."""

from collections.abc import Callable
from typing import Any

from kuiper.config import choices
from kuiper.config.choices import Choice
from kuiper.spec import schema
from kuiper.spec.job import Spec
from kuiper.spec.problems import Kind
from kuiper.spec.schema import InvalidSpec, Problem
from kuiper.spec.source import OVERRIDES


class Draft:
    """Collects the choices and the problems of one job, so that a single error can list all problems.

    Attributes:
        known: the choices that exist, with the defaults that apply to this job.
        chosen: the choice of each group; None if it is wrong.
        unset: the groups of which the spec says nothing, and `buffers` if a model with BatchNorm would need it.
        good: the keys without a problem. Only these are checked against each other.
        unresolved: the job_conf before its references were resolved; {} if it reads no variable.
    """

    def __init__(self, spec: Spec, simulate: bool) -> None:
        self.spec, self.simulate = spec, simulate
        self.known = choices.catalogue(spec.path.parent)
        self.problems: list[Problem] = list(self.known.problems)
        self.chosen: dict[str, Choice | None] = {}
        self.unset: set[str] = set()
        self.good: set[str] = set()
        self.unresolved: dict[str, object] = {}

    def report(self, key: str, message: str, remedy: str, *overrides: str, kind: Kind | None = None) -> None:
        self.problems.append(Problem(self.location(key), f"job_conf.{key}", message, remedy, overrides, kind))

    def location(self, key: str) -> str:
        """Return the location of "seed", "optimizer" or "optimizer.lr"."""
        group, _, parameter = key.partition(".")
        choice = self.chosen.get(group)
        if choice:
            return choice.locations.get(parameter, choice.location)
        return self.spec.location("job_conf", key)

    def choice(self, group: str) -> Choice:
        """Return the choice of a group that is composed."""
        choice = self.chosen[group]
        assert choice is not None, group
        return choice

    def file(self, group: str) -> str:
        """Return where the choice of a group is defined: its group file, or its line in the spec."""
        choice = self.choice(group)
        return choice.location if choice.is_inline else str(self.known.files[group][choice.name])

    def is_option(self, key: str) -> bool:
        """Tell if a key comes from the command line."""
        return self.location(key).startswith(OVERRIDES)

    def choose(self, key: str, value: Any, location_of: Callable[..., str]) -> None:
        """Add one setting to the choice of its group."""
        group = key.partition(".")[0]
        try:
            self.chosen[group] = choices.choose(group, key, value, location_of, self.known, self.chosen.get(group))
        except InvalidSpec as error:
            self.problems += error.problems
            self.chosen[group] = None

    def missing(self, group: str) -> None:
        """Report that a group needs a choice."""
        self.report(group, "is missing", f"add `{group}: ...`; {schema.nearest('', self.known.files[group])}")
        self.chosen[group] = None
