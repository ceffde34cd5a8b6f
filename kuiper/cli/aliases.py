"""`rules` and `attacks`: the subcommands of release 0.1.0 that `choices` replaced. They keep their JSON."""

from __future__ import annotations

from typing import Any

from kuiper import registry
from kuiper.cli.choices import choices
from kuiper.cli.options import AsJson
from kuiper.display.output import print_json

RULES = ("aggregator", "pre_aggregator")


def rules(as_json: AsJson = False) -> None:
    """List the aggregators and pre-aggregators, as `choices` does."""
    if as_json:
        print_json({group: [_rule(conf) for conf in registry.table(group).values()] for group in RULES})
        return
    for group in RULES:
        print(f"{group}:")
        choices(group)


def attacks(as_json: AsJson = False) -> None:
    """List the attacks, as `choices attack` does."""
    if as_json:
        print_json([_attack(conf) for conf in registry.table("attack").values()])
    else:
        choices("attack")


def _rule(conf: registry.Conf) -> dict[str, Any]:
    facts = {"needs": registry.bound(conf), "cost": conf["_cost_"], "breakdown": conf["_breakdown_"]}
    return {**_common(conf), **facts, "about": conf["_doc_"]}


def _attack(conf: registry.Conf) -> dict[str, Any]:
    acts_on = conf["_acts_on_"] + (", or own batches" if "knowledge" in conf else "")
    return {**_common(conf), "acts on": acts_on, "what it sends": conf["_doc_"]}


def _common(conf: registry.Conf) -> dict[str, Any]:
    parameters = {name: value for name, value in conf.items() if not name.startswith("_")}
    return {"name": conf["_name_"], "source": conf.get("_source_", ""), "parameters": parameters}
