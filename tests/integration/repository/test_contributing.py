"""The recipes of CONTRIBUTING.md, followed to the letter in a copy of this repository."""

import json
import re
import shlex
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.support.copies import copy_repository
from tests.support.jobs import ROOT, write_spec

PAGE = (ROOT / "CONTRIBUTING.md").read_text()
STEP = re.compile(r"^\d\. (?P<words>.*?)(?:\n\n(?P<block> +```\w+\n.*?^ +```)|\n$|\Z)", re.M | re.S)
JOB = {"dataset": "digits", "model": "softmax", "num_workers": 5, "num_byzantine": 1, "steps": 3}
RECIPES = {
    "Add an aggregator": {"aggregator": "quasi_midrange", "attack": "ipm"},
    "Add an attack": {"algorithm": "parameter_server", "aggregator": "median", "attack": "opposite_extreme"},
    "Add an algorithm": {"algorithm": "damped", "aggregator": None, "attack": "sign_flip"},
}
"""Title -> a job that uses what the recipe adds."""
DEFAULTS = {"algorithm": "parameter_server", "aggregator": "average", "attack": "none"}
FILES = (r"kuiper/(\w+/)+\w+\.py", r"kuiper/config/groups/\w+/\w+\.yaml")
"""What a recipe adds, besides a row to a table of tests."""


def steps(title: str) -> list[tuple[str, str | None]]:
    """The numbered steps of a recipe: its words, and its block of code without the indent."""
    [recipe] = re.findall(rf"^## {title}\n(.*?)(?=^## |\Z)", PAGE, re.M | re.S)
    found = []
    for step in STEP.finditer(recipe):
        block = step["block"] and textwrap.dedent(step["block"]).split("\n", 1)[1].rsplit("\n", 1)[0] + "\n"
        found.append((" ".join(step["words"].split()), block))
    return found


def named(words: str, pattern: str) -> str:
    """The one text in backquotes that looks like `pattern`."""
    [found] = {text for text in re.findall(r"`([^`]+)`", words) if re.fullmatch(pattern, text)}
    return found


def add_row(folder: Path, words: str, row: str) -> None:
    """Put a row at the head of the table that a step names."""
    path, table = folder / named(words, r"tests/\S+\.py"), named(words, "[A-Z]+")
    head = re.compile(rf"^{table} = [\[{{]\n", re.M)
    text, tables = head.subn(lambda found: found[0] + row, path.read_text())
    assert tables == 1, f"{path} has {tables} tables {table}"
    path.write_text(text)


def follow(folder: Path, title: str) -> tuple[list[str], str]:
    """Do what a recipe says, up to its command: the files of the laws that it runs, and which of them."""
    code, group, (table, row), *references, (command, _) = steps(title)
    for (words, text), pattern in zip((code, group), FILES, strict=True):
        path = folder / named(words, pattern)
        assert not path.exists()
        path.write_text(text)
    add_row(folder, table, row)
    for words, text in references:
        path = folder / named(words, r"tests/reference/\w+\.py")
        path.write_text(f"{path.read_text()}\n\n{text}")
    python, module, name, *laws, option, which = shlex.split(named(command, r"\.venv/bin/python .*"))
    assert [python, module, name, option] == [".venv/bin/python", "-m", "pytest", "-k"]
    return laws, which


def run(folder: Path, *arguments: str) -> str:
    """What this Python prints in a folder; it must succeed."""
    done = subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True, timeout=900)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.docs
@pytest.mark.timeout(1200)
def test_the_recipes_work_as_written(tmp_path: Path) -> None:
    """One code file, one yaml, one row; then the laws hold, and a job can use it."""
    copy = copy_repository(tmp_path / "copy")
    laws, which = zip(*(follow(copy, title) for title in RECIPES), strict=True)
    run(copy, "-m", "pytest", *(file for files in laws for file in files), "-k", " or ".join(f"({some})" for some in which), "-p", "no:cacheprovider")
    used = {key: [conf.get(key, default) for conf in RECIPES.values()] for key, default in DEFAULTS.items()}
    spec = write_spec(tmp_path, "job", JOB, 0, study={"together": [used]})
    jobs = json.loads(run(copy, "manager.py", "submit", str(spec), "--simulate", "--follow", "--json"))
    assert [job["state"] for job in jobs] == ["SUCCEEDED"] * len(RECIPES)
