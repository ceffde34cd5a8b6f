"""The agent as a program: what it may import, and how it is carried to hosts."""

import ast
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
import vermin

from kuiper.agent.protocol import COMMANDS
from kuiper.cluster.hosts.agent import FOLDER, _code, carried

FILES = sorted(FOLDER.glob("*.py"))
PACKAGE = FOLDER.parent
OLDEST = (3, 8)
LONGEST_WORD = 128 << 10
"""Bytes that Linux takes as one argument of a command."""


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.name)
def test_it_needs_python_3_8_and_its_standard_library(path: Path) -> None:
    text = path.read_text()
    found = vermin.visit(text, config=vermin.Config())
    assert found.minimum_versions()[1] <= OLDEST, found.output_text()
    tree = ast.parse(text, feature_version=OLDEST)
    imported = {alias.name for node in ast.walk(tree) if isinstance(node, ast.Import) for alias in node.names}
    imported |= {node.module or "" for node in ast.walk(tree) if isinstance(node, ast.ImportFrom) and not node.level}
    assert {name.partition(".")[0] for name in imported} <= sys.stdlib_module_names


def test_the_check_of_its_syntax_would_find_something() -> None:
    newer = vermin.visit("import os\nos.pidfd_open(1)\nx = {} | {1: 2}\n", config=vermin.Config())
    assert newer.minimum_versions()[1] > OLDEST


def test_there_is_one_scan_for_the_marker_and_one_atomic_write() -> None:
    """In all of the control plane; whoever needs one of them calls it."""
    texts = {path.relative_to(PACKAGE).as_posix(): path.read_text() for path in [*FILES, *PACKAGE.glob("cluster/**/*.py")]}
    assert [name for name, text in texts.items() if '/environ"' in text] == ["agent/processes.py"]
    assert [name for name, text in texts.items() if "os.fsync(" in text] == ["agent/files.py"]
    assert "os.replace(" not in (PACKAGE / "record" / "atomic.py").read_text()


@pytest.mark.parametrize("module", ["look", "start", "stop"])
def test_frequent_commands_import_no_slow_modules(module: str) -> None:
    code = f"import sys; sys.path.append(sys.argv[1]); import agent.{module}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-IS", "-c", code, str(PACKAGE)], text=True).split()
    assert f"agent.{module}" in loaded
    assert not {"socket", "hashlib", "ctypes", "shutil", "tempfile", "zipfile"} & set(loaded)


@pytest.mark.parametrize("command", COMMANDS)
def test_it_travels_as_a_word_that_every_shell_leaves_alone(command: str) -> None:
    *program, last = carried([command])
    assert last == command and re.fullmatch("[A-Za-z0-9+/=]+", program[-1])
    share = 0.75 if command == "install" else 0.5  # Over SSH, a command line is one word. Only `install` is always alone in it.
    assert all(len(word) < share * LONGEST_WORD for word in program)


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.name)
def test_it_travels_with_the_same_statements_on_the_same_lines(path: Path) -> None:
    def statements(text: str) -> list[tuple[int, str]]:
        tree = ast.parse(text)
        for node in ast.walk(tree):
            if isinstance(getattr(node, "body", None), list):
                node.body = [one for one in node.body if type(getattr(one, "value", None)) is not ast.Constant
                             or not isinstance(one, ast.Expr)]
        return [(node.lineno, ast.dump(node)) for node in tree.body]

    assert statements(_code(path.name)) == statements(path.read_text())


@pytest.mark.parametrize("command", COMMANDS)
def test_each_command_names_a_function(command: str) -> None:
    module, _, function = COMMANDS[command].partition(":")
    assert callable(getattr(import_module(f"kuiper.agent.{module}"), function))
