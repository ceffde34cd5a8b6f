"""Objects that a spec names inline, as Hydra does: `model: {_target_: mine.Net, width: 32}`. Imports no torch."""

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kuiper import registry
from kuiper.boundary.functions import FUNCTIONS, Signature
from kuiper.config import signatures
from kuiper.config.signatures import Call
from kuiper.spec import schema

_AS_IN_A_FILE = ("aggregator", "pre_aggregator", "attack", "partition", "compressor", "selector", "topology")
"""Groups whose inline target is called like that of a group file."""
GROUPS = (
    "model",
    "dataset",
    "loss",
    "optimizer",
    "schedule",
    *FUNCTIONS,
    "client_dataset",
    "server_optimizer",
    *_AS_IN_A_FILE,
)
_METADATA: dict[str, dict[str, Any]] = {
    "model": {"_engine_": "sequential"},
    "optimizer": {"_beside_": ["param_groups"]},
    "schedule": {"_beside_": ["step_every"]},
    "aggregator": {"_needs_": {"f": 0, "plus": 1}},
    "pre_aggregator": {"_needs_": {"f": 0, "plus": 1}},
    "attack": {"_acts_on_": "gather"},
    "topology": {"_beside_": ["weights"]},
    "compressor": {"_beside_": ["error_feedback"]},
    "server_optimizer": {"_beside_": ["param_groups"]},
}
_OFFERED = {
    "model": ("shape", "classes", "tokens", "per_token", "causal"),
    "dataset": ("seed", "preprocessor", "preprocess"),
    "client_dataset": ("seed", "preprocessor", "preprocess"),
    "optimizer": ("model",),
    "schedule": ("optimizer", "step", "steps"),
    **{key: each.optional for key, each in FUNCTIONS.items()},
}
_POSITIONAL = {
    "optimizer": ("params",),
    "server_optimizer": ("params",),
    **{key: each.positional for key, each in FUNCTIONS.items()},
    "client_dataset": ("client",),
}
_IMPLIED = ("_partial_", "_convert_")
"""Hydra's keys that have no effect at the top of an object: kuiper makes the call, and passes plain containers."""
_WEIGHTS = schema.Key("text", choices=("metropolis", "uniform", "lazy", "given"), null=True)
_STEP_EVERY = schema.Key("int", low=1, literals=("epoch",))


def is_inline(value: Any) -> bool:
    """Return True for a setting that names its own target."""
    return isinstance(value, Mapping) and "_target_" in value


def is_argument(group: str, name: str) -> bool:
    """Return True if a key of an inline object goes to its target, and False if kuiper reads it."""
    return not name.startswith("_") and name not in _METADATA.get(group, {}).get("_beside_", ())


def has_no_task(job_conf: Mapping[str, Any]) -> bool:
    """Return True if the user's functions give all the scores, unless the spec names a task."""
    return bool(job_conf.get("train_step") or (job_conf.get("local_update") and job_conf.get("evaluate")))


def as_group(group: str, written: Mapping[str, Any]) -> dict[str, Any]:
    """Return an inline object with the metadata that a group file would give it."""
    given = {key: value for key, value in written.items() if key not in _IMPLIED}
    return {"_inline_": True, **_METADATA.get(group, {}), **given}


def call_of(group: str, conf: Mapping[str, Any]) -> Call:
    """Return the call of an inline target, for the check of its signature."""
    if group in _AS_IN_A_FILE:
        return signatures.call_of(group, conf)
    extra = [f"_args_[{index}]" for index in range(len(conf.get("_args_", ())))]
    return Call(
        [*_POSITIONAL.get(group, ()), *extra],
        list(registry.target_parameters(conf)),
        _OFFERED.get(group, ()),
        only_keywords=group == "loss",
        per_call=() if group in FUNCTIONS else None,
        _withheld=FUNCTIONS[group].withheld if group in FUNCTIONS else {},
        _signature=FUNCTIONS.get(group, Signature(())),
    )


def faults(group: str, conf: Mapping[str, Any]) -> Iterator[tuple[str, str, str]]:
    """Yield key, message and remedy for each problem of the keys that kuiper itself reads."""
    if group == "schedule" and (wrong := schema.check(_STEP_EVERY, conf.get("step_every", 1))[1]):
        yield "schedule.step_every", wrong, "give the number of steps or rounds between two steps of the scheduler"
    if group in _AS_IN_A_FILE and "_args_" in conf:
        yield f"{group}._args_", "is set, and kuiper passes the first arguments itself", "give each argument by name"
    if group == "compressor" and (wrong := schema.check(schema.Key("bool"), conf.get("error_feedback", False))[1]):
        yield "compressor.error_feedback", wrong, "write true to add what a message leaves out to the next one"
    if group == "topology" and (wrong := schema.check(_WEIGHTS, conf.get("weights"))[1]):
        yield "topology.weights", wrong, "leave it out to use the weights that the function returns"
    groups = conf.get("param_groups", []) if group in ("optimizer", "server_optimizer") else []
    if not isinstance(groups, list) or not all(map(_is_parameter_group, groups)):
        yield (
            f"{group}.param_groups",
            f"is {schema.shown(groups)}, and must be a list of mappings that each have name patterns under `params`",
            "write, for example, `param_groups: [{params: '*.bias', weight_decay: 0}]`",
        )


def relative_paths(conf: Mapping[str, Any], spec_folder: Path) -> list[str]:
    """Warn of arguments that are paths relative to this directory, and that the spec's folder lacks."""
    return [
        f"{group}.{key} looks like a relative path, but jobs run in a copy of the spec's folder: "
        f"write {os.path.abspath(value)}, or a path from that folder"
        for group in GROUPS
        if isinstance(conf.get(group), Mapping) and conf[group].get("_inline_")
        for key, value in registry.target_parameters(conf[group]).items()
        if isinstance(value, str) and not os.path.isabs(value)
        if os.path.exists(value) and not os.path.exists(spec_folder / value)
    ]


def _is_parameter_group(group: Any) -> bool:
    patterns = group.get("params") if isinstance(group, dict) else None
    return bool(patterns) and all(isinstance(pattern, str) for pattern in registry.as_list(patterns))
