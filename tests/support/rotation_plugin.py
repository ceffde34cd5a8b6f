"""The pytest options that apply rotation.py."""

import functools

import pytest

from tests.support import rotation
from tests.support.changes import Changes, recent_changes
from tests.support.rotation import QUICK, TIMES, Budget, file_of, first_rows, function_of, grouped, read_table

LONG_SECONDS = 15.0
"""Rows that take longer are started first, so that no run ends with one busy worker."""
SAMPLE_SECONDS, SAMPLE_ROWS = 1.5, 6


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("rotation", "choosing tests by the times in tests/times.txt")
    group.addoption("--rows", choices=("quick", "slow", "sample"), help="run the rows of `make test`, the others, or a few of each test")
    group.addoption("--budget", type=float, metavar="SECONDS", help="run the rows that CI would choose for so much recorded time")
    group.addoption("--selection", default="0", help="any word; it decides whose turn it is under --budget")
    group.addoption("--choose-quick", type=float, metavar="SECONDS", help="fill tests/quick.txt with so much recorded time")


@functools.cache
def _quick() -> dict[str, float]:
    return read_table(QUICK)


@functools.cache
def _quick_files() -> set[str]:
    return set(map(file_of, _quick()))


def pytest_ignore_collect(collection_path, config: pytest.Config) -> bool | None:
    """Do not import the files in which `make test` runs nothing."""
    if config.option.rows == "quick" and collection_path.match("test_*.py"):
        return str(collection_path.relative_to(config.rootpath)) not in _quick_files() or None
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makeitem(collector: pytest.Collector, name: str) -> list | None:
    """Do not create the rows of the tests that `make test` leaves out."""
    is_left_out = name.startswith("test_") and collector.config.option.rows == "quick" and f"{collector.nodeid}::{name}" not in _quick()
    return [] if is_left_out else None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """Let the second worker import the files in reverse order, so that each of two compiles only half of them."""
    report = yield
    is_second = getattr(collector.config, "workerinput", {}).get("workerid") == "gw1"
    if is_second and collector.config.option.rows == "quick" and isinstance(collector, pytest.Session | pytest.Directory):
        report.result.reverse()
    return report


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]):
    def marked(name: str) -> set[str]:
        return {item.nodeid for item in items if item.get_closest_marker(name)}

    option, times = config.option, read_table(TIMES)
    if option.rows == "quick":
        items.sort(key=lambda item: item.path)
    required = marked_quick(items, is_whole=bool(option.choose_quick) or option.rows == "quick")
    quick = first_rows({item.nodeid for item in items} - required, _quick())  # before `-k` narrows the tables
    quick |= {row for row in required if function_of(row) in _quick()}
    yield
    rows, changes = {item.nodeid for item in items}, Changes(set(), {})
    if option.choose_quick:
        rows = _write_quick(Budget(option.choose_quick, times), rows - marked("full_run"), required)
    if option.rows == "sample":
        fitting = {test: SAMPLE_SECONDS // times[test] if test in times else SAMPLE_ROWS for test in grouped(rows)}
        rows = first_rows(rows, {test: max(1, min(count, SAMPLE_ROWS)) for test, count in fitting.items()})
    elif option.rows:
        rows = rows & quick if option.rows == "quick" else rows - quick
    if option.budget:
        budget, changes = Budget(option.budget, times), recent_changes(config.rootpath)
        budget.require(sorted(rows & (required | marked("in_ci"))))
        rotation.choose_for_ci(budget, rows - marked("full_run"), option.selection, changes)
        rows = budget.rows

    def is_urgent(item: pytest.Item) -> bool:
        test = function_of(item.nodeid)
        return test in changes.tests or times.get(test, 0) > LONG_SECONDS

    config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in rows])
    workers = getattr(config, "workerinput", {}).get("workercount", 1)
    items[:] = rotation.urgent_first([item for item in items if item.nodeid in rows], is_urgent, workers)


def marked_quick(items: list[pytest.Item], is_whole: bool) -> set[str]:
    """Return the rows that the marker `quick` asks for: those with the ids that it names, so many `rows`, or else all."""
    marks = {item.nodeid: mark for item in items if (mark := item.get_closest_marker("quick"))}
    rows = set()
    for test, own in grouped(marks).items():
        mark = marks[own[0]]
        named = {f"{test}[{name}]" for name in mark.args}
        if is_whole and (missing := named - set(own)):
            raise pytest.UsageError(f"the marker `quick` names rows that do not exist: {sorted(missing)}")
        rows |= named & set(own) if named else first_rows(own, {test: mark.kwargs.get("rows", len(own))})
    return rows


def _write_quick(budget: Budget, rows: set[str], required: set[str]) -> set[str]:
    budget.require(sorted(required))
    rotation.choose_quick(budget, rows - required)
    rotation.write_table(QUICK, {test: len(set(own) - required) for test, own in grouped(budget.rows).items()})
    return budget.rows
