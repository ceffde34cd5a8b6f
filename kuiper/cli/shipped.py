"""The specs of configs/ and examples/, which `init --from` copies."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from kuiper.display.called import program

_IN_WHEEL = Path(__file__).with_name("templates")
"""Where setup.py puts the two folders."""


def shipped_specs() -> dict[str, Path]:
    """Return each shipped spec by the name of its file."""
    root = _IN_WHEEL if _IN_WHEEL.is_dir() else Path(__file__).parents[2]
    return {path.stem: path for path in sorted([*root.glob("configs/*.yml"), *root.glob("examples/*/*.yml")])}


def modules_of(spec: Path) -> list[Path]:
    """List the Python files that a shipped spec needs beside it."""
    return sorted(spec.parent.glob("*.py"))


def copied_text(spec: Path, path: Path, job_name: str) -> str:
    """Return a shipped spec for a new file and job name, with the commands in its comments as the user runs them."""
    text = spec.read_text()
    name = re.search(r"job_name: (\S+)", text)
    assert name, spec
    words = {f"examples/{spec.parent.name}/{spec.name}": shlex.quote(str(path)), name[1]: path.stem}

    def command(found: re.Match[str]) -> str:
        return " ".join([program(), *(words.get(word, word) for word in found[1].split(" "))])

    return re.sub(r"python manager\.py (.*)", command, text).replace(name[0], f"job_name: {job_name}")
