"""Give the settings that papers write in short their evident meaning. A stored run keeps the one that it had."""

from typing import Any

from kuiper import registry
from kuiper.config.composition.by_algorithm import has_default
from kuiper.config.composition.draft import Draft
from kuiper.config.metadata import CARRIED

_SGD = ("kuiper.optim.sgd.SGD", "torch.optim.SGD")
_QUASI_GLOBAL = "kuiper.algorithms.gossip.QuasiGlobal"
_POWER_SGD = "kuiper.compression.PowerSGD"
_ROUNDING = {"kuiper.compression.float16": "float16", "kuiper.compression.bfloat16": "bfloat16"}
_OF_COMPRESSION = {"algorithm", "compressor", "attack", "row_dtype", "num_workers", "compression_cost"}
_LENGTHS = {"milestones": 1, "every": 1, "step_size": 1, "T_max": 1, "warmup": 0.2}
"""The lengths of a schedule, each with the largest part of `epochs` that it can be if it counts epochs."""


def interpret(draft: Draft, conf: dict[str, Any]) -> None:
    """Settle the unit of the schedule, the momentum of quasi_global, and the compressor of all_reduce."""
    if draft.good >= {"schedule", "epochs"} and _has_open_unit(draft, conf):
        _count_epochs(draft, conf)
    if draft.good >= {"algorithm", "optimizer"}:
        _move_momentum(draft, conf)
    if draft.good >= _OF_COMPRESSION and conf["algorithm"].get("_reduces_"):
        _reduce_compressed(draft, conf)


def _has_open_unit(draft: Draft, conf: dict[str, Any]) -> bool:
    """Return True if a schedule takes `step_every`, and the spec gives none."""
    schedule, choice = conf["schedule"], draft.choice("schedule")
    is_written = schedule.get("step_every") or "step_every" in (*choice.parameters, *choice.nulls)
    return "step_every" in schedule.get("_beside_", ()) and not is_written


def _count_epochs(draft: Draft, conf: dict[str, Any]) -> None:
    """Let a schedule count epochs if the spec writes one of its lengths, and all of them fit into the job's epochs."""
    schedule, stored = conf["schedule"], draft.spec.stored_conf.get("schedule", {})
    if stored.get("_name_") == schedule["_name_"]:  # A fork may have another length.
        counts_epochs = stored.get("step_every") == "epoch"
    else:
        lengths = {name: registry.as_list(schedule[name]) for name in _LENGTHS if schedule.get(name)}
        counts_epochs = bool(conf["epochs"] and lengths.keys() & draft.choice("schedule").parameters) and all(
            isinstance(value, int | float) and value <= _LENGTHS[name] * conf["epochs"]
            for name, values in lengths.items()
            for value in values
        )
    if counts_epochs:
        schedule["step_every"] = "epoch"


def _move_momentum(draft: Draft, conf: dict[str, Any]) -> None:
    """Make the plain momentum of SGD that of quasi_global, unless the spec gives that another one."""
    algorithm, optimizer = conf["algorithm"], conf["optimizer"]
    is_plain = optimizer["_target_"] in _SGD and not (optimizer.get("nesterov") or optimizer.get("dampening"))
    if algorithm["_target_"] != _QUASI_GLOBAL or not (is_plain and optimizer.get("momentum")):
        return
    had_both = _stored(draft, conf).get("optimizer", {}).get("momentum")
    is_open = has_default(draft, conf, "algorithm", _QUASI_GLOBAL, "beta") or algorithm["beta"] == optimizer["momentum"]
    if is_open and not had_both:
        algorithm["beta"], optimizer["momentum"] = optimizer["momentum"], 0.0


def _reduce_compressed(draft: Draft, conf: dict[str, Any]) -> None:
    """Replace a compressor whose messages would go to every node by its form that an all-reduce can add up."""
    compressor, costs = conf["compressor"], conf.get("compression_cost") or {}
    name, target = compressor["_name_"], compressor["_target_"]
    if _stored(draft, conf).get("compressor", {}).get("_name_") == name:
        return
    replaces_gradients = conf["num_byzantine"] and conf["attack"].get("_acts_on_") == "rows"
    only_rounds = name not in costs and not compressor.get("error_feedback")  # `row_dtype` has neither.
    if target == _POWER_SGD and not replaces_gradients:
        parameters = {key: value for key, value in compressor.items() if not key.startswith("_")}
        conf["compressor"] = _built_in("power_sgd_all_reduce") | {"error_feedback": False} | parameters
        if name in costs:
            costs.setdefault("power_sgd_all_reduce", costs[name])
    elif target in _ROUNDING and conf["row_dtype"] == "float32" and only_rounds and conf["num_workers"] > 2:
        # Two nodes send less if they exchange their rounded gradients, since an all-reduce returns float32.
        conf["compressor"], conf["row_dtype"] = _built_in("none"), _ROUNDING[target]


def _stored(draft: Draft, conf: dict[str, Any]) -> dict[str, Any]:
    """Return the job_conf of the stored run that this job continues with the same algorithm, or {}."""
    stored = draft.spec.stored_conf
    return stored if stored and stored["algorithm"]["_name_"] == conf["algorithm"]["_name_"] else {}


def _built_in(name: str) -> dict[str, Any]:
    """Return a compressor as composition gives it."""
    file = registry.table("compressor")[name]
    return {key: value for key, value in file.items() if key in ("_name_", *CARRIED) or not key.startswith("_")}
