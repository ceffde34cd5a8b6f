"""Checks of the settings that react to results: `stop_at`, `patience` and ReduceLROnPlateau."""

import math
from collections.abc import Iterator, Mapping
from typing import Any

from kuiper import registry
from kuiper._base.score import ACCURACY, ATTACK_SUCCESS, REJECTED
from kuiper._base.score.names import (
    BUILT_IN,
    NODES,
    NODES_MEAN,
    NUMBERS,
    SERVER_NUMBERS,
    TRAINING,
    TRAINING_LOSS,
    VALIDATION,
    lower_is_better,
    named_metric,
    read_target,
    server_primary,
    summarizes_primary,
    task_primary,
)
from kuiper.config.bounds.metrics import unknown_metric
from kuiper.config.bounds.privacy import mechanism
from kuiper.config.scoring import NO_TEST_SET, expected_plan
from kuiper.results.phases import PHASES
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report
from kuiper.spec.schema import nearest, shown

NEEDS_SERVER = "ReduceLROnPlateau needs a server that evaluates the model, and peers never see the scores"
_OF_ATTACKS = ("deviation", "honest_norm", "influence", "attackers_rejected", ATTACK_SUCCESS.name)
_OF_MODELS = ("worst", "best", "average_model", "consensus_distance")
_OF_NODES = tuple(NODES + name for name in ("mean", "weighted_mean", "std", "worst", "worst_decile", "scored"))
_OF_STEPS = (
    *"clock epsilon bytes_in bytes_out rows late participants offline staleness most_staleness".split(),  # noqa: SIM905
    *PHASES,
    *("train_clock", TRAINING_LOSS, *REJECTED),
)
_BESIDE_SCORES = (*_OF_ATTACKS, *_OF_MODELS, *_OF_NODES, *_OF_STEPS)


def watched(conf: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each key that reacts to a metric, with the metric's name. A bare prefix stands for any such metric."""
    yield from (("stop_at", name) for name in conf["stop_at"] or ())
    if conf["patience"]:
        yield "patience", VALIDATION
    if _is_plateau(conf["schedule"]):
        yield "schedule", VALIDATION


def _is_plateau(schedule: Mapping[str, Any]) -> bool:
    return bool(schedule["_target_"] == "torch.optim.lr_scheduler.ReduceLROnPlateau")


def must_fall(conf: Mapping[str, Any], name: str) -> bool | None:
    """Return the direction of a built-in metric, or the one that `primary_metric` states; None for any other.

    A name that stands for the task's own primary metric gives False, whatever the task.
    """
    name = name.removeprefix(NODES_MEAN)
    of_server = None if summarizes_primary(name) else server_primary(conf)
    primary, lower = named_metric(of_server or task_primary(conf)) or ("", None)
    plain = primary if _is_primary(name) else name.removeprefix(VALIDATION).removeprefix(TRAINING)
    if plain == primary and lower is not None:
        return lower
    return (
        (lower_is_better(plain, ACCURACY) and plain != "epsilon") if plain in ("", *BUILT_IN, *_BESIDE_SCORES) else None
    )


def _is_primary(name: str) -> bool:
    return name == VALIDATION or (summarizes_primary(name) and name != f"{NODES}std")


def conditions(conf: Mapping[str, Any]) -> Iterator[str]:
    """Yield each condition that ends the run, with its direction."""
    for name, entry in (conf["stop_at"] or {}).items():
        value, falls = read_target(entry)
        sign = "<=" if (must_fall(conf, name) if falls is None else falls) else ">="
        by_task = falls is None and _is_primary(name) and not task_primary(conf)
        yield f"{name} {'is as good as' if by_task else sign} {value:g}{'%' * _is_percent(conf, name)}"
    if conf["patience"]:
        yield f"no better primary validation metric for {conf['patience']} evaluations"


def _is_percent(conf: Mapping[str, Any], name: str) -> bool:
    plain = name.removeprefix(VALIDATION)
    return plain in ("top_1", "top_5", ATTACK_SUCCESS.name, *REJECTED) and plain not in (conf.get("metrics") or {})


def warnings(conf: Mapping[str, Any]) -> Iterator[str]:
    """Yield a warning for each percentage that looks like a fraction."""
    for name, entry in (conf.get("stop_at") or {}).items():
        if _is_percent(conf, name) and 0 < (value := read_target(entry)[0]) < 1:
            yield f"stop_at.{name} is in percent, so {value:g} means {value:g}%; did you mean {100 * value:g}?"


def check(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the job records each metric, and that its privacy allows a reaction to it."""
    for name, entry in (conf["stop_at"] or {}).items():
        value = read_target(entry)[0]
        if not isinstance(name, str) or type(value) not in (int, float) or not math.isfinite(value):
            message = f"is {shown(conf['stop_at'])}, and must give a finite number for each metric"
            return report("stop_at", message, "write, for example, `stop_at: {top_1: 90}` or `{miss: {at_most: 0.1}}`")
        if _is_percent(conf, name) and not 0 <= value <= 100:
            report("stop_at", f"gives {value:g} for {name}, which is in percent", "write a number from 0 to 100")
    if _is_plateau(conf["schedule"]) and not registry.has_server(conf["algorithm"]):
        message = f"does not work with {conf['algorithm']['_name_']}: {NEEDS_SERVER}"
        return report("schedule", message, "use MultiStepLR, or an algorithm with a server")
    for key, name in watched(conf):
        said = "watches a validation metric" if name == VALIDATION else f"watches {shown(name)}"
        if reason := private_reason(conf, name):
            remedy = "leave it out; `stop_at` may watch epsilon, or a score on a test set that belongs to no client"
            report(key, f"{said}, which central_dp does not allow: {reason}", remedy)
        elif remedy := _unrecorded(conf, name, spec):
            report(key, f"{said}, which this job does not record", remedy)
        elif must_fall(conf, name) is None and key != "stop_at":
            remedy = f"write `primary_metric: {{{conf['primary_metric']}: min}}`, or `max`"
            report(key, "watches the primary metric, whose direction is not stated", remedy)
        elif must_fall(conf, name) is None and read_target(target := conf["stop_at"][name])[1] is None:
            remedy = f"write `stop_at: {{{name}: {{at_most: {target}}}}}`, or `at_least`"
            report(key, f"{said}, whose direction is not stated", remedy)


def _unrecorded(conf: Mapping[str, Any], name: str, spec: Spec) -> str:
    """Return a remedy if the job certainly lacks a metric. The run itself checks the rest at its first evaluation."""
    plain = name.removeprefix(VALIDATION)
    own_data = conf["dataset"].get("_inline_") or not conf["dataset"]["_target_"].startswith("kuiper.")
    if plain != name and not (conf["validation"] or own_data):
        return "write `validation: 0.1` in job_conf"
    if plain in _OF_ATTACKS and not conf["num_byzantine"] and plain != ATTACK_SUCCESS.name:
        return "it needs Byzantine workers"
    is_of_nodes = name in _OF_NODES or name.startswith(NODES_MEAN)
    is_open = conf["partition"].get("_as_given_")
    if is_of_nodes and not (is_open or expected_plan(conf, spec.path.parent).scores_clients):
        return "write `scores: [nodes]` in job_conf"
    if name.startswith(NODES_MEAN):
        return unknown_metric(conf, name.removeprefix(NODES_MEAN), NODES_MEAN)
    if name == "epsilon" and not mechanism(conf) and conf.get("local_dp", {}).get("_name_", "none") == "none":
        return "it needs central_dp or local_dp"
    if name == f"{NUMBERS}loss":
        return f"write {TRAINING_LOSS}"
    returns_numbers = conf["train_step"] or conf["local_update"] or conf["peer_update"]
    is_own = name.startswith((TRAINING, NUMBERS)) and returns_numbers
    is_own = is_own or (name.startswith(SERVER_NUMBERS) and conf["server_update"])
    if name in _BESIDE_SCORES or plain in ("", ATTACK_SUCCESS.name) or is_own:
        return ""
    remedy = unknown_metric(conf, plain, name.removesuffix(plain))
    return nearest(name, [TRAINING_LOSS, *_OF_NODES]) if remedy and name.startswith((TRAINING, NODES)) else remedy


def private_reason(conf: Mapping[str, Any], name: str) -> str:
    """Return why the job's central_dp forbids a reaction to a metric, or an empty string."""
    if not mechanism(conf) or name == "epsilon":
        return ""
    if name.startswith((TRAINING, NUMBERS, NODES)) or (name in _BESIDE_SCORES and name != ATTACK_SUCCESS.name):
        return "it depends on clients' data or on who takes part, and has no noise"
    if name.startswith(VALIDATION) and conf["validation"]:
        return "the validation set is held out of the clients' data, and its scores have no noise"
    if conf["client_dataset"]:
        of_clients = conf["dataset"]["_target_"] == NO_TEST_SET
    else:
        of_clients = conf["partition"].get("_by_client_")
    return "the samples that it is computed on belong to clients, and its scores have no noise" if of_clients else ""
