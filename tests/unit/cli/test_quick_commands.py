"""`list`, `status` and `stop` run without Typer and other slow imports, and read a command line as Typer does."""

from __future__ import annotations

import inspect
import itertools
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from kuiper.cli import quick
from kuiper.cli.app import command
from kuiper.cluster.runs.watch import look
from kuiper.spec.address import Address
from tests.support.commands import ended

ROOT = Path(__file__).parents[3]
SLOW = {"typer", "click", "pydantic", "hydra", "fabric", "paramiko", "cryptography", "numpy", "torch",
        "importlib.metadata", "kuiper.cli.app", "kuiper.cluster.submit", "kuiper.config", "kuiper.spec.job"}
MAIN = """
import atexit, sys
from kuiper.cli import main
atexit.register(lambda: print("imported:", *sys.modules, file=sys.stderr))
main()
"""


@pytest.fixture(autouse=True)
def recorded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    ended(tmp_path, "mine")


@pytest.mark.parametrize(("line", "also_without"), [
    ("list", {"yaml"}), ("status mine", set()), ("status mine --json", {"yaml", "rich"}), ("stop mine", {"yaml", "rich"})])
def test_a_quick_command_imports_nothing_slow(line: str, also_without: set[str]) -> None:
    done = subprocess.run([sys.executable, "-c", MAIN, *line.split()], capture_output=True, text=True)
    assert done.returncode == 0 and "id-mine" in done.stdout, done.stderr
    imported = set(done.stderr.partition("imported:")[2].split())
    assert "kuiper.cluster.runs.watch" in imported and not imported & (SLOW | also_without)


def test_a_reader_that_has_gone_is_no_error() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as pipe:
        done = subprocess.run([sys.executable, "-m", "kuiper.cli", "list", "--json"], stdout=pipe, stderr=subprocess.PIPE)
    assert (done.returncode, done.stderr) == (0, b"")


def test_a_command_goes_on_when_the_reader_of_its_notes_has_gone() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    program = "from kuiper.display.progress import Lines; say = Lines(); say('one'); say('two'); print('started')"
    with open(writing, "w") as pipe:
        done = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=pipe)
    assert (done.returncode, done.stdout) == (0, b"started\n")


def by_typer(name: str, words: list[str]) -> dict[str, Any]:
    values = command().commands[name].make_context(name, words).params
    assert not values.pop("verbose")
    return values | {"job": values["job"] or ()} if name == "status" else values


def by_quick(name: str, words: list[str]) -> dict[str, Any] | None:
    call = quick.parse([name, *words])
    if call is None:
        return None
    bound = inspect.signature(call.func).bind(*call.args, **call.keywords)
    bound.apply_defaults()
    return dict(bound.arguments)


@pytest.mark.parametrize("name", quick.SUBCOMMANDS)
def test_every_declared_option_but_verbose_is_parsed_as_typer_does(name: str) -> None:
    job = [] if name == "list" else ["mine"]
    options = [one for one in command().commands[name].params if one.param_type_name == "option" and one.name != "verbose"]
    for words in [[], *([flag] if one.is_flag else [flag, "7"] for one in options for flag in one.opts)]:
        assert by_quick(name, [*words, *job]) == by_quick(name, [*job, *words]) == by_typer(name, [*job, *words])


@pytest.mark.parametrize("name", quick.SUBCOMMANDS)
def test_any_other_line_is_left_to_typer_or_means_the_same(name: str) -> None:
    words = ["mine", "", "-", "--", "-h", "-q", "-qa", "-a", "-w", "-v", "-n", "--limit=3", "--grace", "0", "-1", "05", "2m", "²"]
    lines = [list(line) for count in range(4) for line in itertools.product(words, repeat=count)]
    parsed = [(line, values) for line in lines if (values := by_quick(name, line)) is not None]
    assert len(parsed) > 10
    for line, values in parsed:
        assert values == by_typer(name, line), line


@pytest.mark.parametrize("record", ['{"pid": 1}', '{"pid": "x"}', '{"node": "other"}'])
def test_a_damaged_process_record_is_reported_without_a_traceback(tmp_path: Path, record: str) -> None:
    (tmp_path / "agent.lock").write_text(record)
    assert str(look(Address("localhost"), [str(tmp_path)])).startswith("localhost: the agent cannot look")
