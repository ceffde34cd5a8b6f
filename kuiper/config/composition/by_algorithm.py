"""Defaults that depend on the algorithm: set those that follow from it, and ask for those that cannot."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from kuiper import registry
from kuiper.config import inline
from kuiper.config.composition.draft import Draft
from kuiper.files.yaml_text import parse

_ALIE = "kuiper.attacks.alie.alie"
_SIGN_MAJORITY = "kuiper.aggregation.clusters.sign_majority"


def adapt_defaults(draft: Draft, conf: dict[str, Any], server_attack: Any) -> None:
    """Convert the defaults that the group files give for gradients, where nodes send updates or models.

    Args:
        server_attack: as the spec writes it.
    """
    if "algorithm" not in draft.good:
        return
    algorithm = conf["algorithm"]
    sends_gradients = not (algorithm.get("_cohort_") or registry.uses(algorithm, "topology"))
    # An update or a model moves against the gradient, so the same harm takes the opposite sign.
    if not sends_gradients and _has_default(draft, conf, "attack", _ALIE, "z"):
        conf["attack"]["z"] *= -1
    if "server_attack" in draft.good and server_attack and not inline.is_inline(server_attack):
        name, written = registry.split(server_attack)
        attack = conf["server_attack"]
        if attack.get("_target_") == _ALIE and attack.get("z") and _is_left_open(draft, "attack", name, written, "z"):
            attack["z"] *= -1
    applies_updates = algorithm.get("_cohort_") or "outer_lr" in algorithm
    if applies_updates and _has_default(draft, conf, "aggregator", _SIGN_MAJORITY, "magnitude"):
        conf["aggregator"]["magnitude"] = None


def _has_default(draft: Draft, conf: dict[str, Any], group: str, target: str, parameter: str) -> bool:
    """Return True if a group has this target, and the parameter has kuiper's default."""
    if group not in draft.good or conf[group].get("_target_") != target or not conf[group].get(parameter):
        return False
    choice = draft.choice(group)
    return _is_left_open(draft, group, choice.name, choice.parameters, parameter)


def _is_left_open(draft: Draft, group: str, name: str, written: Collection[str], parameter: str) -> bool:
    """Return True if neither the spec nor the user's group file sets a parameter."""
    if parameter in written:
        return False
    return name in registry.table(group) or parameter not in parse(draft.known.files[group][name].read_bytes())
