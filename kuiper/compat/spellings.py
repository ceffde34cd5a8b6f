"""The spellings that only stored specs still have. `fork` and the `retry` of an artifact compose those specs again."""

from collections.abc import Mapping
from typing import Any

from kuiper.compat.targets import current_target

_MOMENTUM = "worker_momentum"
"""A group, which specs up to 0.11.0 could also write as a parameter of `parameter_server`."""


def respelled(job_conf: Mapping[str, Any], conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stored job_conf with today's targets, and without a momentum among the algorithm's parameters.

    `stored_settings` writes the momentum in its place. `conf` is the run's resolved job_conf.
    """
    written: dict[str, Any] = _with_current_targets(job_conf)
    if _MOMENTUM in conf["algorithm"]:  # It is a parameter of the user's algorithm.
        return written
    kept = {key: value for key, value in written.items() if not (key.startswith("algorithm.") and _MOMENTUM in key)}
    if isinstance(algorithm := kept.get("algorithm"), dict):
        name = conf["algorithm"]["_name_"]
        parameters = algorithm.get(name, algorithm) or {}
        kept["algorithm"] = {name: {key: value for key, value in parameters.items() if key != _MOMENTUM}}
    return kept if "algorithm" in kept else {"algorithm": conf["algorithm"]["_name_"]} | kept


def _with_current_targets(value: Any, key: object = "") -> Any:
    if isinstance(value, Mapping):
        return {name: _with_current_targets(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return [_with_current_targets(item) for item in value]
    return current_target(value) if isinstance(value, str) and str(key).endswith("_target_") else value
