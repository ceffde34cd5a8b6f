"""Conditions: what a run has measured of itself, whichever way its code was written."""

from collections.abc import Mapping, Sequence
from typing import Any

Conditions = dict[str, Any]
"""Values by name, as docs/record.md lists them. An unknown one is None."""

NAMES = (
    "split", "smallest", "median", "largest", "main_class", "noisy_nodes", "label_noise",
    "scored", "scored_samples", "scored_on", "initial_model", "trained", "private", "frozen",
    "nodes", "weighting", "utility", "samples", "steps", "epochs", "batch_size", "server_steps",
    "optimizer", "momentum", "weight_decay", "lr", "last_lr", "bytes_in", "bytes_out", "rounds", "candidates",
    "optimizer_state", "rounds_over_f", "compute_factor",
)  # fmt: skip


def unknown() -> Conditions:
    """Return the conditions of a run that has recorded none."""
    return dict.fromkeys(NAMES)


def conditions_in(events: Sequence[Mapping[str, Any]], forked_at: int = -1) -> Conditions:
    """Return the conditions in the events of metrics.jsonl. The means of a fork leave out its parent's steps."""
    start = next((event.get("conditions") for event in events if event.get("event") == "start"), None)
    if not start:
        return unknown()
    steps = [event for event in events if event.get("event") == "step"]
    own = [event for event in steps if event["step"] > forked_at]
    found = {name: start.get(name) for name in NAMES} | {"rounds": len(steps), "candidates": 1}
    counted = [event["attack_over_f"] for event in steps if "attack_over_f" in event]
    found["rounds_over_f"] = sum(count > 0 for count in counted) if counted else None
    for name in ("bytes_in", "bytes_out"):
        found[name] = _ratio(sum(event.get(name, 0) for event in own), len(own))
    rounds = [start["round"] | event["conditions"] for event in own if "conditions" in event]
    return found | _over_rounds(rounds) if rounds else found


def _over_rounds(rounds: Sequence[Mapping[str, Any]]) -> Conditions:
    active = [each for each in rounds if each["nodes"]]

    def total(name: str) -> float | None:
        is_known = all(each.get(name) is not None for each in active)
        return sum(each[name] * each["nodes"] for each in active) if is_known else None

    nodes, samples, steps = sum(each["nodes"] for each in active), total("samples"), total("steps")
    stepped = [each for each in active if each.get("optimizer")] or [{}]
    weightings = {each.get("weighting") for each in active} or {None}
    server_steps: list[Any] = [each.get("server_steps") for each in rounds]
    return {
        "nodes": nodes / len(rounds),
        "weighting": weightings.pop() if len(weightings) == 1 else "other",
        "samples": _ratio(samples, nodes),
        "steps": _ratio(steps, nodes),
        "epochs": _ratio(samples, total("held")),
        "batch_size": _ratio(samples, steps),
        "server_steps": None if None in server_steps else sum(server_steps) / len(rounds),
        "optimizer": " and ".join(dict.fromkeys(each.get("optimizer", "") for each in stepped)) or None,
        **{name: stepped[0].get(name) for name in ("momentum", "weight_decay", "lr")},
        "last_lr": stepped[-1].get("last_lr"),
        "optimizer_state": _optimizer_state([each.get("optimizer_state") for each in stepped]),
    }


def _optimizer_state(rounds: Sequence[str | None]) -> str | None:
    """Return "kept" if any round has continued with an optimizer's state. A single round cannot show that."""
    if set(rounds) == {"none"}:
        return "none"
    if None in rounds or len(rounds) < 2:
        return None
    return "kept" if "kept" in rounds else "reset"


def _ratio(amount: float | None, per: float | None) -> float | None:
    return amount / per if per and amount is not None else None


NOT_GIVEN = "not_given"
"""The entry of a configuration's `job` that lists the shared settings which a method's script does not get."""
SPLIT, SPLIT_FILE = "split", "split.json"
"""The entry of `job` for a script that gets `${split}`, and that file's name in the run directory.

The entry has digests of the `settings`, of the `samples` as in the condition `split`, and of the `file`.
"""
