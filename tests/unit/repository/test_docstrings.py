"""A public docstring begins with a verb or a noun phrase."""

from __future__ import annotations

import ast
from pathlib import Path

import kuiper

CLAUSES = {"what", "whether", "who", "how", "where", "which"}
Documented = ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef


def test_no_public_docstring_begins_with_a_clause() -> None:
    found = []
    for path in sorted(Path(kuiper.__file__).parent.rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if not isinstance(node, Documented) or getattr(node, "name", "").startswith("_"):
                continue
            words = (ast.get_docstring(node) or "").split()
            if words and words[0].strip(",.:;").lower() in CLAUSES:
                found.append(f"{path}:{getattr(node, 'lineno', 1)}: {' '.join(words[:8])} ...")
    assert not found, "say what it is or does:\n" + "\n".join(found)
