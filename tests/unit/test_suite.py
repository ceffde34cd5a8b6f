"""Rules for the test suite itself."""

from __future__ import annotations

import re
from pathlib import Path

TESTS = Path(__file__).parents[1]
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
