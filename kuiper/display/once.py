"""Say each fact once per command: for all the jobs that it concerns, and only when it is first found."""

from collections.abc import Hashable, Iterable

from kuiper.results.notes import Note, first_few


def by_fact(facts: Iterable[tuple[str, str | None]]) -> dict[str, str]:
    """Return the names that each fact concerns, as `a, b, c and 2 more`, given pairs of a name and a fact or None."""
    names: dict[str, list[str]] = {}
    for name, fact in dict.fromkeys(facts):
        if fact:
            names.setdefault(fact, []).append(name)
    return {fact: first_few(some) for fact, some in names.items()}


def once_each(facts: Iterable[tuple[str, str | None]], separator: str = ": ") -> list[str]:
    """Return a line for each fact, which begins with the names that it concerns."""
    return [f"{names}{separator}{fact}" for fact, names in by_fact(facts).items()]


class Told(set[Hashable]):
    """The topics that a command has shown. A note has its `topic`, and any other line is its own."""

    def new(self, lines: Iterable[str | Note]) -> list[str]:
        """Return the lines whose topics were not shown yet, and count them as shown."""
        found = []
        for line in lines:
            topic = line.topic if isinstance(line, Note) else line
            if topic not in self:
                self.add(topic)
                found.append(str(line))
        return found
