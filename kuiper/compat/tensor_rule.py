"""Before 0.9.0, nodes sent every frozen tensor that the trial step wrote to, even with its own values.

A run without `job.keeps_frozen` in config.yaml still does so when it is replayed or forked. That entry is not part of
a run's identity, because it changes the results of few jobs.
"""

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from kuiper.compat.data_rules import KEEPS_FROZEN, has_earlier_rules

SENDS_REWRITTEN = "sends_rewritten"
"""The entry of `job.parent` for a parent with the earlier rule, and of the start event after a second start."""
_HEADER_BYTES = 36
"""Those releases counted this for each simulated message, besides four bytes per value."""


def inherited_rule(config: Mapping[str, Any]) -> dict[str, bool]:
    """Return the entries of `job.parent` with which a fork keeps the rule of a run."""
    if has_earlier_rules(config):
        return {SENDS_REWRITTEN: True}
    return {} if config["job"][KEEPS_FROZEN] else {KEEPS_FROZEN: False}


def tensor_rule(parent: Mapping[str, Any]) -> dict[str, bool]:
    """Return the entries of the `job` section for a new run, given its `job.parent` or {}."""
    return {} if SENDS_REWRITTEN in parent else {KEEPS_FROZEN: parent.get(KEEPS_FROZEN, True)}


def sending_rewritten(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a configuration with the earlier rule. A missing entry would bring other earlier rules too."""
    return {**config, "job": {**config["job"], KEEPS_FROZEN: False}}


def with_used_rule(config: dict[str, Any], start_events: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Return a run's configuration with the rule that it has trained under."""
    return sending_rewritten(config) if any(SENDS_REWRITTEN in each for each in start_events) else config


def may_send_frozen(config: Mapping[str, Any], run_dir: Path) -> bool:
    """Return True for a run with the earlier rule, its own step, and messages that may have held frozen tensors."""
    conf = config["conf"]
    if not has_earlier_rules(config) or not (conf.get("local_update") or conf.get("train_step")):
        return False
    model = conf.get("model", {}).get("_target_", "")
    return (not model.startswith("kuiper.") or "pretrained" in model) and not _sent_only_trainable(run_dir)


def _sent_only_trainable(run_dir: Path) -> bool:
    """Return True if the first recorded traffic is exactly that of the trainable parameters."""
    with suppress(OSError, ValueError, KeyError, StopIteration), open(run_dir / "ps" / "metrics.jsonl", "rb") as file:
        events = map(json.loads, file)
        message_bytes = 4 * next(events)["parameters"] + _HEADER_BYTES
        step = next(each for each in events if each["event"] == "step" and each["bytes_out"])
        return bool(step["bytes_out"] == (step["rows"] + step["late"]) * message_bytes)
    return False
