"""`choices`: the tables of what can be chosen say what the yamls say."""

import json

import pytest
from typer.testing import CliRunner

from kuiper import registry
from kuiper.cli.app import app
from kuiper.cli.choice_tables import groups


def printed(*arguments: str) -> str:
    result = CliRunner().invoke(app, ["choices", *arguments])
    assert result.exit_code == 0, result.output
    return result.output


def test_every_group_is_listed_with_its_choices_and_default() -> None:
    told = {one["group"]: one for one in json.loads(printed("--json"))}
    assert set(told) == {"recipe", *(path.name for path in registry.GROUPS.iterdir() if path.is_dir())}
    assert told["optimizer"]["default"] == "sgd" and told["model"]["default"] is None
    assert "aggregator" in printed() and "average (default)" in printed()


@pytest.mark.parametrize("group", groups())
def test_a_group_is_told_in_three_forms(group: str) -> None:
    text, table, told = printed(group, "-v"), printed("--markdown", group), json.loads(printed("--json", group))
    assert [one["name"] for one in told] == list(registry.table(group))
    assert all(one["about"] for one in told)
    heading, line, *rows = table.splitlines()
    assert len(rows) == len(told) and {row.count(" | ") for row in (heading, line, *rows)} == {heading.count(" | ")}
    for one, row in zip(told, rows, strict=True):
        assert f"`{one['name']}`" in row and one["source"] in row
        assert text.count(one["name"]) >= 1
        for parameter in one["parameters"]:
            assert f"`{parameter['name']}" in row and f"  {parameter['name']} " in text


def test_a_rule_says_bound_breakdown_cost_bounds_and_source() -> None:
    krum = next(one for one in json.loads(printed("--json", "aggregator")) if one["name"] == "krum")
    assert krum["facts"] == {"needs": "n >= 2 f + 3", "breakdown": "f < (n-2)/2", "cost": "n^2 d"}
    assert krum["source"] == "Blanchard et al. 2017"
    assert krum["parameters"][0] == {"name": "m", "default": 1, "required": False, "values": "a whole number of at least 1, or empty"}
    assert "acts on gather, or the attacker's own batches" in " ".join(printed("alie").split())


def test_a_choice_is_found_without_its_group() -> None:
    assert [one["name"] for one in json.loads(printed("--json", "krum"))] == ["krum"]
    assert printed("krum").startswith("aggregator: krum\n") and "m = 1" in printed("krum")
    owners = {line.partition(":")[0] for line in printed("gaussian").splitlines() if not line.startswith(" ")}
    assert owners == {group for group in groups() if "gaussian" in registry.table(group)} and len(owners) > 1
    assert "'krum'" in CliRunner().invoke(app, ["choices", "krun"]).exception.remedy


def test_a_group_wins_over_a_choice(monkeypatch: pytest.MonkeyPatch) -> None:
    table = registry.table
    monkeypatch.setattr(registry, "table", lambda group: {**table(group), "attack": {}} if group == "model" else table(group))
    assert [one["name"] for one in json.loads(printed("--json", "attack"))] == list(table("attack"))
