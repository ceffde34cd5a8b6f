"""Programs written against a release keep working: names, arguments, commands, flags, spec keys and choices."""

from __future__ import annotations

import json
import pkgutil
from typing import Any

import pytest

from kuiper.compat.configs import OLD_METADATA
from kuiper.compat.names import ARGUMENTS, current_target
from tests.compat import surface
from tests.compat.stored import RELEASES, VERSIONS

SUPERSEDED = {
    # other defaults
    "kuiper.aggregation:Rule.__init__", "kuiper.aggregation:make", "kuiper.attacks:optimal_alie",
    "kuiper.attacks:optimal_ipm", "attack/optimal_alie", "attack/optimal_ipm", "algorithm/parameter_server",
    # other positional arguments
    "kuiper.data:Dataset.__init__", "kuiper.record:Recorder.evaluation", "kuiper.analysis:Run.__init__",
    "kuiper.analysis:Curve.__init__",
    # losses belong to the task
    "kuiper.learner:FlatModel.loss", "kuiper.learner:FlatModel.vmapped_loss",
    # a link sends along the edges of an exchange
    "kuiper.link:Link", "kuiper.link:Channel.__init__", "kuiper.link:Gathered.__init__", "kuiper.link:Request.__init__",
    *(f"kuiper.link:Link.{name}" for name in ("expect", "gather", "neighbours", "publish", "requests", "send")),
}
"""What 0.2.0 defines differently from 0.1.0; there 0.2.0 holds. Nothing of a later release is exempt."""


def released(version: str, *kinds: str) -> dict[str, Any]:
    """Read a release's surface, with renamed arguments under today's names. test_old_names.py runs the old ones."""
    exempt = {*SUPERSEDED, *OLD_METADATA} if version == "0.1.0" else set()
    found = {}
    for name, facts in json.loads((RELEASES / version / "surface.json").read_text()).items():
        kind, what = name.split()
        for old, new in ARGUMENTS.get(what.partition(":")[2], {}).items():
            facts = json.loads(json.dumps(facts).replace(f'"{old}"', f'"{new}"'))
        if kind in kinds and what not in exempt:
            found[name] = facts
    return found


@pytest.mark.parametrize("version", VERSIONS)
def test_functions_and_classes_take_the_released_arguments(version: str) -> None:
    today = surface.python_surface([name.split()[1] for each in VERSIONS for name in released(each, "python")])
    assert list(surface.breaks(released(version, "python", "member"), today)) == []


@pytest.mark.parametrize("version", VERSIONS)
def test_commands_flags_keys_and_choices_remain(version: str) -> None:
    old = released(version, "command", "key", "choice", "metadata")
    assert list(surface.breaks(old, surface.declared_surface())) == []


@pytest.mark.parametrize("version", VERSIONS)
def test_the_targets_of_released_group_files_resolve(version: str) -> None:
    for name in released(version, "target"):
        assert callable(pkgutil.resolve_name(":".join(current_target(name.split()[1]).rsplit(".", 1)))), name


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
