"""Jobs whose nodes send every frozen tensor that the trial step writes to, even with its own values.

A job does so after a second start (`kuiper.runtime.second_start`). Its replays, forks and moves then have
`job.keeps_frozen: false` in config.yaml, which is not part of a run's identity.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from kuiper.results.corrections.rules import KEEPS_FROZEN

SENDS_REWRITTEN = "sends_rewritten"
"""The entry of the start event after a second start."""


def tensor_rule(parent: Mapping[str, Any]) -> dict[str, bool]:
    """Return the entry of the `job` section for a new run, given its `job.parent` or {}."""
    return {KEEPS_FROZEN: parent.get(KEEPS_FROZEN, True)}


def inherited_rule(config: Mapping[str, Any]) -> dict[str, bool]:
    """Return the entry of `job.parent` with which a fork sends the same tensors as a run."""
    return {} if config["job"].get(KEEPS_FROZEN) else {KEEPS_FROZEN: False}


def sending_rewritten(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration of a second start."""
    return {**config, "job": {**config["job"], KEEPS_FROZEN: False}}


def with_used_rule(config: dict[str, Any], start_events: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Return a run's configuration with the rule that it has trained under."""
    return sending_rewritten(config) if any(SENDS_REWRITTEN in each for each in start_events) else config
