"""Fill a budget of CPU seconds with tests. CONTRIBUTING.md explains the rule.

A test is a function, and a row is one of its parametrized cases. The choice depends only on the recorded times, the
recent changes, and a word, the selection. It is the same on every machine, however fast.
"""

import hashlib
import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import accumulate
from pathlib import Path

from tests.compat.stored import VERSIONS
from tests.support.changes import Changes

TIMES = Path(__file__).parents[1] / "times.txt"
QUICK = Path(__file__).parents[1] / "quick.txt"
UNRECORDED_SECONDS = 1.0
CHANGED_TESTS_SHARE, CHANGED_MODULES_SHARE = 0.5, 0.8
"""The part of the budget that may be used up after each of these stages. The rest is left for the rotation."""
RELEASE = re.compile(rf"(?<=[\[-])(?:{'|'.join(map(re.escape, VERSIONS))})(?=[\]-])")


def function_of(row: str) -> str:
    """Return a row's id without its parameters."""
    return row.partition("[")[0]


def file_of(row: str) -> str:
    return row.partition("::")[0]


def grouped(rows: Iterable[str], key: Callable[[str], str] = function_of) -> dict[str, list[str]]:
    groups = defaultdict(list)
    for row in rows:
        groups[key(row)].append(row)
    return dict(groups)


def read_table(path: Path) -> dict[str, float]:
    """Read a file that has a number and a test on each line."""
    lines = [line.split(maxsplit=1) for line in path.read_text().splitlines() if not line.startswith("#")]
    return {test: float(number) for number, test in lines}


def write_table(path: Path, numbers: Mapping[str, float]) -> None:
    """Replace the entries of such a file, and keep its comments."""
    comments = [line for line in path.read_text().splitlines(keepends=True) if line.startswith("#")]
    path.write_text("".join(comments + [f"{numbers[test]:<7g} {test}\n" for test in sorted(numbers)]))


def draw(*words: str) -> float:
    """Return a number between 0 and 1 that depends only on the words."""
    return int.from_bytes(hashlib.sha256(" ".join(words).encode()).digest()[:8]) / 2**64


def of_releases(rows: Iterable[str], releases: Sequence[str]) -> list[str]:
    """Leave out the rows that have another release as a parameter."""
    return [row for row in rows if not (named := RELEASE.search(row)) or named[0] in releases]


def first_rows(rows: Iterable[str], counts: Mapping[str, float]) -> set[str]:
    """Return so many rows of each test, always the same ones. Rows of the newest release come before older ones."""
    chosen = set()
    for test, own in grouped(rows).items():
        newest = set(of_releases(own, VERSIONS[-1:]))
        chosen.update(sorted(own, key=lambda row: (row not in newest, draw(row)))[: int(counts.get(test, 0))])
    return chosen


class Budget:
    """The rows that have been chosen so far, and the sum of their recorded times."""

    def __init__(self, seconds: float, times: Mapping[str, float]) -> None:
        self._seconds, self._times = seconds, times
        self.rows: set[str] = set()
        self.spent = 0.0

    def cost(self, row: str) -> float:
        return self._times.get(function_of(row), UNRECORDED_SECONDS)

    def take(self, rows: Iterable[str], share: float = 1.0) -> None:
        """Add each row in turn, unless the total would then exceed this share of the budget."""
        for row in rows:
            if row not in self.rows and self.spent + self.cost(row) <= share * self._seconds:
                self.rows.add(row)
                self.spent += self.cost(row)

    def require(self, rows: Iterable[str]) -> None:
        """Add rows that run even if they leave nothing for others."""
        self.take(rows, math.inf)

    def prices(self, rows: Iterable[str]) -> dict[str, float]:
        """Return what a test costs up to each of its rows. Sorting by this prefers many tests to many rows of one."""
        return {row: count * self.cost(row) for own in grouped(rows).values() for count, row in enumerate(own, 1)}

    def interleave(self, groups: Iterable[Sequence[str]]) -> list[str]:
        """Merge lists of rows so that, wherever the result is cut off, each list has had about the same time."""
        totals = [pair for group in groups for pair in zip(accumulate(map(self.cost, group)), group, strict=True)]
        return [row for _, row in sorted(totals)]


def choose_quick(budget: Budget, rows: Iterable[str]) -> None:
    """Fill the budget of `make test`: a row from each folder, and then equal time for each file."""
    prices = budget.prices(sorted(of_releases(rows, VERSIONS[-1:]), key=draw))
    cheapest_first = sorted(prices, key=prices.__getitem__)
    folders = grouped(cheapest_first, lambda row: file_of(row).rpartition("/")[0])
    budget.take(own[0] for own in folders.values())
    budget.take(budget.interleave(grouped(cheapest_first, file_of).values()))


def choose_for_ci(budget: Budget, rows: Iterable[str], selection: str, changes: Changes) -> None:
    """Fill the budget of a target with changed tests, then the tests of changed modules, and then the rotation."""
    releases = [VERSIONS[-1], min(VERSIONS[:-1], key=lambda version: draw(selection, version))]
    prices = budget.prices(sorted(of_releases(rows, releases), key=lambda row: draw(selection, row)))

    changed = sorted((row for row in prices if function_of(row) in changes.tests), key=prices.__getitem__)
    budget.take(own[0] for own in grouped(changed).values())
    budget.take(changed, CHANGED_TESTS_SHARE)

    files = grouped(prices, file_of)
    groups = []
    for module, distances in changes.modules.items():
        ranks = {row: prices[row] * distance for file, distance in distances.items() for row in files.get(file, ())}
        name = module.rpartition(".")[2]
        ranks |= budget.prices(row for row in prices if name in row)  # such as the row `fedprox` of a long table
        groups.append(sorted(ranks, key=ranks.__getitem__))
    budget.take(budget.interleave(groups), CHANGED_MODULES_SHARE)

    # Cheap rows have their turn more often. The root leaves the longest tests a real chance.
    budget.take(sorted(prices, key=lambda row: math.sqrt(prices[row]) * draw(selection, "turn", row)))


def urgent_first[T](tests: Sequence[T], is_urgent: Callable[[T], object], workers: int) -> list[T]:
    """Order tests so that each worker of `--dist worksteal`, which gets one slice of them, starts with urgent ones."""
    urgent, others = [test for test in tests if is_urgent(test)], [test for test in tests if not is_urgent(test)]
    ordered: list[T] = []
    for left in range(workers, 0, -1):
        size = (len(urgent) + len(others)) // left
        first = min(size, math.ceil(len(urgent) / left))
        ordered += urgent[:first] + others[: size - first]
        urgent, others = urgent[first:], others[size - first :]
    return ordered
