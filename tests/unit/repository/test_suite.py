"""Rules for the test suite itself."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.scheduling import covering, long_first, sample

TESTS = Path(__file__).parents[2]
IMPORT = re.compile(r"^ *(?:import [\w., ]+|from [\w.]+ import (?:\([^)]*\)|[\w, ]+))", re.M)


def test_no_file_imports_a_test_file() -> None:
    """Shared helpers belong in tests/support/."""
    test_files = {path.stem for path in TESTS.rglob("test_*.py")}
    wrong = [
        f"{path.relative_to(TESTS)}: {statement.strip()}"
        for path in TESTS.rglob("*.py")
        for statement in IMPORT.findall(path.read_text())
        if test_files.intersection(re.findall(r"\w+", statement))
    ]
    assert not wrong


def test_a_sample_is_a_fifth_whatever_the_order_of_the_cases() -> None:
    cases = [f"case{number}" for number in range(11)]
    assert len(sample(cases)) == 3 and sample(cases) == sample(cases[::-1]) < set(cases)
    assert sample(["only"]) == {"only"} and sample(cases, ["case7"]) == {"case7"}


def test_a_covering_set_has_every_feature_and_skips_cases_that_add_none() -> None:
    assert covering({"a": {1}, "b": {1, 2}, "c": {2, 3}, "d": {3}, "e": {4}, "f": set()}) == {"b", "c", "e"}


@pytest.mark.parametrize(("tests", "expected"), [("abcdeXYZ", "XaYbcZde"), ("aWXYZ", "WXYZa"), ("Xa", "Xa"), ("abc", "abc"), ("", "")])
def test_each_of_three_workers_starts_with_a_long_test(tests: str, expected: str) -> None:
    assert "".join(long_first(tests, str.isupper, 3)) == expected
