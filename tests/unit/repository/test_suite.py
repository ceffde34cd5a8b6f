"""Rules for the test suite itself."""

import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.compat.stored import VERSIONS
from tests.support import changes, reaper
from tests.support.changes import Changes
from tests.support.rotation import (
    QUICK,
    TIMES,
    Budget,
    choose_for_ci,
    choose_quick,
    file_of,
    function_of,
    read_table,
    urgent_first,
)
from tests.support.rotation_plugin import marked_quick

TESTS = Path(__file__).parents[2]
HELPER_CLASS = re.compile(r"^class (?!Test).*\n(?: .*\n|\n)*", re.M)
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


@pytest.mark.quick
def test_the_recorded_tests_are_those_that_exist():
    def names(table):
        return {re.sub("::.*::", "::", test) for test in read_table(table)}

    defined = {f"{path.relative_to(TESTS.parent)}::{name}" for path in TESTS.rglob("test_*.py")
               for name in re.findall(r"^ *def (test_\w+)\(", HELPER_CLASS.sub("", path.read_text()), re.M)}
    assert not (names(TIMES) | names(QUICK)) - defined, "rename or delete them in tests/times.txt and tests/quick.txt"
    assert not defined - names(TIMES), "run them with `pytest --record-times`"


@pytest.mark.quick
def test_make_test_has_every_marked_test():
    marked = {f"{path.relative_to(TESTS.parent)}::{name}" for path in TESTS.rglob("test_*.py")
              for name in re.findall(r"(?ms)^@pytest\.mark\.quick\b.*?^def (test_\w+)\(", path.read_text())}
    assert marked and not marked - read_table(QUICK).keys(), "add them to tests/quick.txt, with the number 0"


def test_the_marker_quick_takes_all_rows_so_many_or_the_named_ones():
    rows, quick = rows_of("a.py::law", 5), pytest.mark.quick

    def chosen(marker):
        return marked_quick([SimpleNamespace(nodeid=row, get_closest_marker=lambda name: marker.mark) for row in rows], is_whole=True)

    assert chosen(quick) == set(rows) and chosen(quick("1", "3")) == {rows[1], rows[3]}
    assert len(chosen(quick(rows=2))) == 2 and chosen(quick(rows=1)) < chosen(quick(rows=2))
    with pytest.raises(pytest.UsageError, match=r"law\[5\]"):
        chosen(quick("1", "5"))


def test_make_test_has_tests_of_every_folder_and_every_package():
    files = {TESTS.parent / file_of(test) for test in read_table(QUICK)}
    assert {path.parent.name for path in TESTS.rglob("test_*.py")} - {path.parent.name for path in files} == {"cluster", "cuda", "pretrained"}
    imported = {name for path in files for name in re.findall(r"kuiper(?:\.| import )(\w+)", path.read_text())}
    assert not {path.parent.name for path in TESTS.parent.glob("kuiper/*/__init__.py")} - imported - {path.parent.name for path in files}


def rows_of(test, count):
    return [f"{test}[{number}]" for number in range(count)]


def chosen_for_ci(seconds, times, rows, selection="0", tests=(), modules=None):
    budget = Budget(seconds, times)
    choose_for_ci(budget, rows, str(selection), Changes(set(tests), modules or {}))
    return budget.rows


@pytest.mark.parametrize("count", [10, 300])
def test_the_total_does_not_grow_with_the_number_of_tests_or_changes(count):
    times = {f"tests/{number}.py::test": 1 + number % 7 for number in range(count)}
    rows = [row for test in times for row in rows_of(test, 5)]
    choose_quick(quick := Budget(60, times), rows)
    for chosen in (quick.rows, chosen_for_ci(60, times, rows), chosen_for_ci(60, times, rows, tests=times)):
        assert 53 < sum(times[function_of(row)] for row in chosen) <= 60
    assert chosen_for_ci(60, times, rows) == chosen_for_ci(60, times, rows[::-1])


def test_changed_tests_come_before_changed_modules_and_these_before_the_rotation():
    times = {"new.py::test": 4, "near.py::test": 4, "far.py::test": 4, "other.py::test": 0.25}
    rows = ["new.py::test", "near.py::test", "far.py::test", *rows_of("other.py::test", 100)]
    recent = {"tests": ["new.py::test"], "modules": {"kuiper.module": {"far.py": 9, "near.py": 1}}}
    assert chosen_for_ci(4, times, rows, **recent) == {"new.py::test"}
    assert Counter(map(file_of, chosen_for_ci(10, times, rows, **recent))) == {"new.py": 1, "near.py": 1, "other.py": 8}


def test_a_changed_module_gets_the_row_of_its_name():
    rows = [*rows_of("a.py::table", 100), "a.py::table[fedprox]"]
    assert "a.py::table[fedprox]" in chosen_for_ci(2, {}, rows, modules={"kuiper.algorithms.federated.fedprox": {}})


def test_every_row_gets_its_turn():
    times, rows = {"a.py::long": 10, "a.py::table": 0.5}, ["a.py::long", *rows_of("a.py::table", 100)]
    assert set().union(*(chosen_for_ci(20, times, rows, selection) for selection in range(30))) == set(rows)


def test_ci_runs_the_newest_release_and_one_other():
    rows = [f"a.py::stored[{version}-job]" for version in VERSIONS]
    runs = [chosen_for_ci(100, {}, rows, selection) for selection in range(100)]
    assert all(len(run) == 2 and rows[-1] in run for run in runs) and set().union(*runs) == set(rows)


def test_the_time_of_a_detached_process_is_counted():
    program = """if True:
        import os, time, psutil
        from tests.support.timing_plugin import cpu_seconds_below
        if not os.fork():
            if not os.fork():
                while time.process_time() < 0.3:
                    pass
            os._exit(0)
        os.wait()
        while len(psutil.Process().parent().children()) > 1:
            time.sleep(0.01)
        print(cpu_seconds_below(os.getppid()))
    """
    assert float(subprocess.check_output([sys.executable, reaper.__file__, "-c", program], cwd=TESTS.parent)) > 0.27


@pytest.mark.parametrize(("tests", "expected"), [("abcdeXYZ", "XaYbcZde"), ("aWXYZ", "WXYZa"), ("Xa", "Xa"), ("abc", "abc"), ("", "")])
def test_each_of_three_workers_starts_with_a_long_test(tests: str, expected: str) -> None:
    assert "".join(urgent_first(tests, str.isupper, 3)) == expected


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_git_names_the_changed_tests_and_modules(tmp_path, monkeypatch):
    def commit(source, day):
        path.write_text(source)
        monkeypatch.setenv("GIT_COMMITTER_DATE", f"2020-01-0{day}T12:00:00")
        for words in (["init", "-q"], ["add", "."], ["commit", "-qm", "Edit", "--no-gpg-sign"]):
            subprocess.run(["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.org", *words], check=True)

    monkeypatch.setattr(changes, "COMMITS", 1)
    (path := tmp_path / "tests" / "test_a.py").parent.mkdir()
    source = "ROWS = [{}]\n@each(ROWS)\ndef test_table(): ...\ndef test_old(): {}\ndef test_edited(): {}\n"
    commit(source.format(1, 1, 1), 1)
    commit(source.format(1, 2, 1), 2)
    commit(source.format(1, 2, 2), 5)
    commit(source.format(2, "2  # a comment", 2), 5)
    path.with_name("test_b.py").write_text("from kuiper.data import split\ndef test_new(): ...")
    for name, text in {"kuiper/data/split.py": "", "tests/data/test_c.py": "split", "tests/data/test_d.py": ""}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    recent = changes.recent_changes(tmp_path)
    assert recent.tests == {"tests/test_a.py::test_table", "tests/test_a.py::test_edited", "tests/test_b.py::test_new"}
    assert recent.modules == {"kuiper.data.split": {"tests/test_b.py": 1, "tests/data/test_c.py": 3, "tests/data/test_d.py": 9}}
