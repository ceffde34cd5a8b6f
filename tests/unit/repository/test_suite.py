"""Rules for the test suite itself."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from tests.support import recent_tests
from tests.support.rotation import CI_PARTS, Rotation, long_first, read_times, record_times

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


def test_no_two_test_files_have_one_module_name():
    """pytest imports a file outside a package by its bare name, and cannot collect a second file of that name."""
    names = Counter(path.name for path in TESTS.rglob("test_*.py") if not (path.parent / "__init__.py").exists())
    assert [name for name, count in names.items() if count > 1] == []


def test_every_recorded_time_is_of_a_test_that_exists():
    defined = {f"{path.relative_to(TESTS.parent)} {name}" for path in TESTS.rglob("test_*.py")
               for name in re.findall(r"def (test_\w+)", path.read_text())}
    assert not [test for test in read_times() if re.sub("::(.*::)?", " ", test) not in defined], "rename or delete them in tests/times.txt"


def rows_of(test, count):
    return [f"{test}[{number}]" for number in range(count)]


@pytest.mark.parametrize(("test", "seconds", "count", "quick", "in_ci"), [
    ("tests/laws/a.py::unlisted", None, 30, 30, 30),
    ("tests/laws/a.py::short_rows", 0.125, 30, 4, 30),
    ("tests/laws/a.py::longer_rows", 0.5, 12, 1, 4),
    ("tests/laws/a.py::many_rows", 2, 600, 6, 100),
    ("tests/laws/a.py::few_long_rows", 50, 2, 0, 1),
    ("tests/laws/a.py::one_row", 2, 1, 0, 1),
    ("tests/unit/a.py::unit", 50, 10, 0, 10),
    ("tests/compat/a.py::compatibility", 50, 10, 0, 10),
    ("tests/cluster/test_readme_job.py::readme", 50, 1, 0, 1),
])
def test_the_number_of_rows_that_make_test_and_ci_run(test, seconds, count, quick, in_ci):
    for selection in "abcdefgh":
        rotation, rows = Rotation({test: seconds} if seconds else {}, selection), rows_of(test, count)
        assert (len(rotation.quick(test, rows)), len(rotation.in_ci(test, rows))) == (quick, in_ci)
        assert rotation.quick(test, rows) <= rotation.in_ci(test, rows) == rotation.in_ci(test, rows[::-1])


def test_every_row_gets_its_turn_and_each_selection_has_the_same_share():
    tests = {f"tests/cluster/a.py::fault_{number}": [f"tests/cluster/a.py::fault_{number}"] for number in range(4 * CI_PARTS)}
    tests["tests/laws/a.py::table"] = rows_of("tests/laws/a.py::table", 4 * CI_PARTS)
    rotations = [Rotation(dict.fromkeys(tests, 30.0), str(selection)) for selection in range(100)]
    runs = [{row for test, rows in tests.items() for row in rotation.in_ci(test, rows)} for rotation in rotations]
    assert {len(run) for run in runs} == {8} and len(set().union(*runs)) == 8 * CI_PARTS


def test_recording_adds_slow_tests_and_updates_only_those_that_ran(tmp_path):
    path = tmp_path / "times.txt"
    path.write_text("9 not_run\n9 faster\n")
    record_times({"faster": [0.01], "quick": [0.1, 0.1], "table": [0.1, 0.3, 0.2], "long": [123.4]}, path)
    assert read_times(path) == {"not_run": 9, "faster": 0.01, "table": 0.2, "long": 120}


@pytest.mark.parametrize(("tests", "expected"), [("abcdeXYZ", "XaYbcZde"), ("aWXYZ", "WXYZa"), ("Xa", "Xa"), ("abc", "abc"), ("", "")])
def test_each_of_three_workers_starts_with_a_long_test(tests: str, expected: str) -> None:
    assert "".join(long_first(tests, str.isupper, 3)) == expected


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_ci_runs_new_and_changed_tests_in_every_selection(tmp_path, monkeypatch):
    def commit(source, day):
        path.write_text(source)
        monkeypatch.setenv("GIT_COMMITTER_DATE", f"2020-01-0{day}T12:00:00")
        for words in (["init", "-q"], ["add", "."], ["commit", "-qm", "Edit", "--no-gpg-sign"]):
            subprocess.run(["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.org", *words], check=True)

    monkeypatch.setattr(recent_tests, "COMMITS", 1)
    (path := tmp_path / "tests" / "test_a.py").parent.mkdir()
    source = "ROWS = [{}]\n@each(ROWS)\ndef test_table(): ...\ndef test_old(): {}\ndef test_edited(): {}\n"
    commit(source.format(1, 1, 1), 1)
    commit(source.format(1, 2, 1), 2)
    commit(source.format(1, 2, 2), 5)
    commit(source.format(2, "2  # a comment", 2), 5)
    path.with_name("test_b.py").write_text("def test_new(): ...")
    recent = recent_tests.recent_tests(tmp_path)
    assert recent == {"tests/test_a.py::test_table", "tests/test_a.py::test_edited", "tests/test_b.py::test_new"}
    assert all(Rotation(dict.fromkeys(recent, 90.0), str(word), recent).in_ci(test, [test]) for test in recent for word in range(12))
