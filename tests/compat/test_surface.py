"""Programs written against a release keep working: names, arguments, commands, flags, spec keys and choices."""

from __future__ import annotations

import json
import pkgutil
from pathlib import Path
from typing import Any

import pytest

from tests.compat import surface

RELEASES = Path(__file__).parent / "releases"
VERSIONS = ["0.2.0"]


def released(version: str, *kinds: str) -> dict[str, Any]:
    described = json.loads((RELEASES / version / "surface.json").read_text())
    return {name: facts for name, facts in described.items() if name.split()[0] in kinds}


@pytest.mark.parametrize("version", VERSIONS)
def test_functions_and_classes_take_the_released_arguments(version: str) -> None:
    today = surface.python_surface([name.split()[1] for name in released(version, "python")])
    assert list(surface.breaks(released(version, "python", "member"), today)) == []


@pytest.mark.parametrize("version", VERSIONS)
def test_commands_flags_keys_and_choices_remain(version: str) -> None:
    old = released(version, "command", "key", "choice", "metadata")
    assert list(surface.breaks(old, surface.declared_surface())) == []


@pytest.mark.parametrize("version", VERSIONS)
def test_the_targets_of_released_group_files_resolve(version: str) -> None:
    for name in released(version, "target"):
        assert callable(pkgutil.resolve_name(":".join(name.split()[1].rsplit(".", 1)))), name


@pytest.mark.parametrize(("function", "found"), [
    (lambda rows, f=1, extra=0: None, []),
    (lambda rows: None, ["rule no longer accepts f"]),
    (lambda rows, extra=0, f=1: None, ["rule has other positional arguments"]),
    (lambda rows, f=1, *, extra: None, ["rule now requires extra"]),
    (lambda rows, f=2: None, ["rule has another default for f"]),
])
def test_the_comparison_finds_breaks_and_allows_additions(function: Any, found: list[str]) -> None:
    old = {"rule": surface.facts(lambda rows, f=1: None)}
    assert list(surface.breaks(old, {"rule": surface.facts(function)})) == found
