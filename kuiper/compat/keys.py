"""Compatibility rules for new spec keys.

A new key must not change the meaning of a user's folder or group with its name, nor the resolved configuration and
hash of a spec that does not set it. The lists in this module are frozen: a new key is one that they do not name.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.compat.names import current_target
from kuiper.spec.job_conf import DEFAULTS
from kuiper.spec.reserved import RESERVED_KEYS, RESERVED_SECTIONS

ALWAYS_STORED = RESERVED_KEYS | {
    "client_dataset", "evaluate", "local_update", "metrics", "primary_metric", "self_check", "train_step",
}  # fmt: skip
"""The keys of job_conf that config.yaml holds even at their defaults. It holds any other only if a spec changes it."""
RELEASED_SETTINGS = RESERVED_SECTIONS | {
    "auth.ssh_private_key", "auth.ssh_user", "data", "environment", "environment.download", "environment.torch",
    "environment.torch_index", "limits.duration", "limits.grace", "on_failure.retry", "on_failure.tolerate",
    "requirements",
}  # fmt: skip
"""The top-level keys of 0.3.0. config.yaml holds any other under `job.settings` if a spec changes it."""
_ONLY_IF_SET = ("script", "personal_model", "own_samples")
"""Keys that `comparable` leaves out while they are empty, so that the identity of earlier runs stays the same."""
_BEFORE_THE_KEY = {"unused_parameters": "zero", "client_state_memory": math.inf, "self_check": False}
"""The behaviour of runs that are older than these keys, where it differs from today's default."""
ROUNDING = tuple(f"kuiper.data.partition.{name}" for name in ("dirichlet", "class_ratios", "long_tail"))
"""The targets that have the parameter `rounding`. Its default corrects what they did up to 0.3.0."""
_ADDED_PARAMETERS = {"start": ["zero", "gradient"], "ties": ["exact", "all"]}
"""The parameters that `damped` and `ctma` gained after 0.6.0, with their choices. The first is the default."""
_ADDED_AFTER_0_7: tuple[tuple[str, Any, str, str, Any], ...] = (
    ("sizes", "free", "_choices_", "sizes", ["free", "capped", "equal", "grouped"]),
    ("redraw", False, "_types_", "redraw", "bool"),
    ("augment", [], "_only_with_", "words", {"name": "sent140"}),
    ("trigger", None, "_types_", "trigger", "dict"),
    ("local_epochs", None, "_bounds_", "alpha", [1e-12, None]),  # feddyn
    ("local_steps", None, "_refuses_", "local_update", "normalizes each update by its number of plain SGD steps"),
)
"""Parameters of built-in choices: the name, the default, and metadata which shows that a file inherits it."""


def as_stored(choice: Any) -> Any:
    """Return a choice of a resolved configuration, in which a missing `rounding` means that of earlier releases."""
    rounds = isinstance(choice, Mapping) and choice.get("_target_") in ROUNDING and not choice.get("_inline_")
    return {**choice, "rounding": choice.get("rounding", "up")} if rounds else choice


def as_composed(choice: dict[str, Any]) -> dict[str, Any]:
    """Return a user's group file with today's `rounding`, or without it if the user's own target only inherits it.

    The same goes for `positive`, which the task binary gained after 0.4.0, for the rounds of peers, and for
    `_ADDED_PARAMETERS`. A schedule's own target still gets a `step_every` that its group file sets.
    """
    is_own_target = not str(choice.get("_target_")).startswith("kuiper.")
    if is_own_target and choice.get("_beside_") == ["step_every"] and not choice.get("_inline_"):
        return _without(choice, "_beside_") if choice.get("step_every") else choice
    if (
        is_own_target
        and choice.get("_own_models_")
        and (choice.get("local_steps", 1), choice.get("local_epochs", 1)) == (None, None)
    ):
        return _without(choice, "local_steps", "local_epochs")
    for name, default, key, entry, value in _ADDED_AFTER_0_7 if is_own_target else ():
        if isinstance(choice.get(key), dict) and choice[key].get(entry) == value and name in choice:
            choice = _without(choice, name) | ({} if choice.get(name) == default else {name: choice.get(name)})
            if name == "sizes":
                choice["_only_with_"] = _without(choice.get("_only_with_", {}), "rounding")
            elif name == "local_epochs":
                choice["_only_with_"] = _without(choice.get("_only_with_", {}), "local_steps")
            elif name == "trigger" and (needs := choice.get("_only_with_")):
                choice["_only_with_"] = {parameter: _without(others, name) for parameter, others in needs.items()}
    for name, values in _ADDED_PARAMETERS.items():
        if is_own_target and choice.get(name) == values[0] and choice.get("_choices_") == {name: values}:
            return _without(choice, name, "_choices_")
    inherits_positive = choice.get("_losses_") == ["bce"] and choice.get("positive", 1) is None
    if inherits_positive and choice.get("_target_") != "kuiper.tasks.binary.Binary":
        return _without(choice, "positive")
    if choice.get("_target_") in ROUNDING:
        return {**choice, "rounding": choice.get("rounding", "unbiased")}
    if choice.get("rounding") == "unbiased" and choice.get("_choices_") == {"rounding": ["unbiased", "up"]}:
        return {key: value for key, value in choice.items() if key not in ("rounding", "_choices_")}
    return choice


def _without(choice: dict[str, Any], *names: str) -> dict[str, Any]:
    nested = {
        key: _without(choice[key], *names)
        for key in ("_types_", "_bounds_", "_choices_", "_only_with_")
        if key in choice
    }
    return {key: value for key, value in (choice | nested).items() if key not in names}


def without_parameter(choice: dict[str, Any], name: str) -> dict[str, Any]:
    """Return a choice without a parameter and its metadata."""
    beside = [each for each in choice.get("_beside_") or () if each != name]
    return _without(choice, name) | {"_beside_": beside} if beside else _without(choice, name, "_beside_")


def _without_unset(choice: Any) -> Any:
    """Return a schedule without `step_every`, or an algorithm with one exchange, as earlier releases stored it."""
    beside = choice.get("_beside_") or () if _is_group_file(choice) else ()
    if beside == ["step_every"] and not choice.get("step_every"):
        return without_parameter(choice, "step_every")
    if registry.EXCHANGES in beside and "_cohort_" in choice and choice.get(registry.EXCHANGES) in (None, 1):
        return without_parameter(choice, registry.EXCHANGES)
    return choice


def added_values() -> dict[str, Any]:
    """Return the default of each value of job_conf that 0.3.0 did not have."""
    return {key: default for key, default in DEFAULTS.items() if key not in RESERVED_KEYS}


def without_new_defaults(conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return `conf` as config.yaml stores it: without the new keys that are at their defaults."""
    unset = {key for key in DEFAULTS.keys() - ALWAYS_STORED if conf.get(key) == DEFAULTS[key]}
    return {key: _without_unset(value) for key, value in conf.items() if key not in unset}


def with_defaults(conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return a resolved `conf` of any release with a value for every declared key.

    A key that `conf` lacks gets its default. So does a newer key whose name the user has given to a group.
    """
    missing = {key: _BEFORE_THE_KEY.get(key, default) for key, default in DEFAULTS.items() if key not in conf}
    return {**conf, **missing} | {key: DEFAULTS[key] for key in own_groups(conf)}


def data_seed(conf: Mapping[str, Any]) -> int:
    """Return the seed of the data in a resolved `conf`: `data_seed` if it is set, and otherwise `seed`."""
    seed = conf.get("data_seed")
    return seed if isinstance(seed, int) else int(conf["seed"])


def fixed_pool(conf: Mapping[str, Any]) -> int | None:
    """Return the `pool` of a resolved `conf` if it is a number. `auto` reserves nothing, like the earlier default."""
    pool = conf.get("pool")
    return pool if isinstance(pool, int) else None


def own_groups(conf: Mapping[str, Any]) -> list[str]:
    """Return the newer keys that hold a choice from the user's group of the same name."""
    return [key for key in added_values() if _is_group_file(conf.get(key))]


def comparable(conf: Mapping[str, Any]) -> dict[str, Any]:
    """Return a resolved `conf` in a form that is equal for equal settings, whichever release composed it."""
    missing = {key: default for key, default in added_values().items() if key not in conf}
    found = {key: _comparable_choice(key, as_stored(value)) for key, value in conf.items()} | missing
    return {key: value for key, value in found.items() if key not in _ONLY_IF_SET or value}


def _is_group_file(value: Any) -> bool:
    return isinstance(value, Mapping) and "_name_" in value and not value.get("_inline_")


def _comparable_choice(group: str, value: Any) -> Any:
    """Give a built-in choice today's target and the defaults of its newer parameters, and drop its metadata."""
    if isinstance(value, Mapping) and isinstance(value.get("_target_"), str):
        value = {**value, "_target_": current_target(value["_target_"])}
    built_in = registry.table(group).get(value["_name_"]) if _is_group_file(value) else None
    if built_in is None or "_target_" not in value or built_in.get("_target_") != value["_target_"]:
        return value
    merged = {**value, **{key: default for key, default in built_in.items() if key not in value}}
    merged = _without_unset(merged)
    return {key: each for key, each in merged.items() if key in ("_name_", "_target_") or not key.startswith("_")}
