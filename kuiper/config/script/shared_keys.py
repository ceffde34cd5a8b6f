"""The keys of kuiper's own training, as a script that is a method of a study refers to them."""

from collections.abc import Mapping
from typing import Any

from kuiper.results.display_names import dotted_keys
from kuiper.spec import schema


def values_under(key: str, job_conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values in a key by dotted name. `optimizer: {sgd: {lr: 1}}` has `optimizer` and `optimizer.lr`."""
    group, _, below = key.partition(".")
    choice, _, parameter = below.partition(".")
    if parameter and group in schema.GROUPS and _choice(group, job_conf.get(group))[0] in (choice, None):
        return dotted_keys({f"{group}.{parameter}": job_conf[key]})
    name, parameters = _choice(key, job_conf[key])
    return dotted_keys({key: name}) | dotted_keys({key: parameters})


def _choice(key: str, value: Any) -> tuple[Any, Mapping[str, Any]]:
    """Split `{name: parameters}`. Any other value has no parameters."""
    if key in schema.GROUPS and isinstance(value, dict) and len(value) == 1:
        [(name, parameters)] = value.items()
        if isinstance(parameters, dict | None):
            return name, parameters or {}
    return value, {}
