"""The files of its snapshot that a run has used."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from kuiper.cluster.files import read_json
from kuiper.cluster.prepare.code import SPEC
from kuiper.cluster.prepare.own_modules import GROUPS
from kuiper.spec.weights import FOLDER as WEIGHTS

NO_CODE = (*(f"kuiper/{room}/" for room in ("cli", "cluster", "analysis")), f"{WEIGHTS}/")
"""Folders of code that decides nothing about what a run computes, and weights, which its configuration names."""


def used_by(run_dir: Path) -> Callable[[str], bool]:
    """Return a test for the files that a run may have used: imported modules, and files that the user's modules read.

    Processes record their imports when they finish. Until then, any module may be used.
    """
    imported = {name for path in run_dir.glob("*/code.json") for name in (read_json(path) or {}).get("files", ())}
    has_own_modules = not all(module.startswith("kuiper/") for module in imported)

    def used(name: str) -> bool:
        if not imported:
            return not name.startswith(NO_CODE)
        if name.endswith(".py") or name.startswith(("kuiper/", f"{WEIGHTS}/", f"{SPEC}/{GROUPS}/")):
            return name in imported
        return has_own_modules

    return used
