"""Checks of a run: length, clients of a round, clock, BatchNorm's statistics, retries, choices that need others."""

import math
from typing import Any

from kuiper import registry
from kuiper.config.bounds.fragments import synchronization_period
from kuiper.config.bounds.peer_rounds import round_key
from kuiper.results.model_copy import replaced_at
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report
from kuiper.spec.schema import LENGTHS, shown
from kuiper.spec.weights import weights_path, weights_record


def length(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the job has one length, in the unit of its algorithm."""
    name = conf["algorithm"]["_name_"]
    allowed = ("rounds",) if conf["algorithm"].get("_unit_") == "round" else ("steps", "epochs")
    if parameter := round_key(conf["algorithm"]):
        name, allowed = f"{name} with algorithm.{parameter}", ("rounds", "steps")
    given = [key for key in LENGTHS if conf[key] is not None]
    fitting = [key for key in given if key in allowed]
    for key in given:
        if key not in allowed:
            length = [] if fitting or key != given[0] else [f"{allowed[0]}={math.ceil(conf[key])}"]
            message = f"is set, and {name} counts in {' or '.join(allowed)}"
            report(key, message, f"write `{allowed[0]}: ...` instead", f"{key}=null", *length)
    if len(fitting) > 1:
        remedy = f"keep one: on the command line, -o {fitting[1]}=null"
        report(fitting[1], f"is set, and so is {fitting[0]}", remedy)
    if not given:
        report(
            allowed[0],
            f"is missing, and {name} needs a length",
            f"add `{' or `'.join(key + ': ...`' for key in allowed)} to job_conf",
        )


def cohort(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that a round has at most num_workers clients, and that no more are to be at work at once."""
    algorithm, n = conf["algorithm"], conf["num_workers"]
    for parameter in filter(None, (algorithm.get("_cohort_"), "concurrency")):
        if algorithm.get(parameter, 0) > n:
            report(
                f"algorithm.{parameter}",
                f"is {algorithm[parameter]}, and num_workers is {n}",
                f"write at most {n}, or more num_workers",
                f"algorithm.{parameter}={n}",
            )


def clock(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the processes can keep a virtual clock."""
    if conf["clock"] == "virtual" and conf["transport"] == "collective" and not simulate:
        report("clock", "is virtual, and transport collective has only the real time", "write `transport: mesh`")


def late_messages(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that a sender whose state depends on whether its message counted can know that."""
    algorithm = conf["algorithm"]
    if not algorithm.get("_takes_back_") or conf["clock"] == "virtual" or simulate:
        return
    reason = (
        f"on the wall clock a node of {algorithm['_name_']} does not learn that its message was late, "
        "so its state would no longer match that of the others"
    )
    remedy = "write `clock: virtual`, or leave it out"
    if conf["deadline"] is not None:
        report("deadline", f"is {conf['deadline']}, and {reason}", remedy)
    if registry.overcommit(conf) > 1 and algorithm.get("clients_per_round") != conf["num_workers"]:
        report("algorithm.overcommit", f"is {algorithm['overcommit']}, and {reason}", remedy)


def retry(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that there are checkpoints where a restarted process needs them."""
    again = spec.on_failure["retry"]
    if simulate or spec.recover or not again or conf["checkpoint_interval"] is not None:
        return
    if registry.rolls_back(conf):
        why = "after a loss all processes of this job go back to a checkpoint"
    elif not registry.has_server(conf["algorithm"]):
        why = "peers join again at a checkpoint"
    else:
        return
    interval = synchronization_period(conf["algorithm"]) or 100
    message = f"is empty, and on_failure.retry is {again}: {why}"
    remedy = f"write one, such as `checkpoint_interval: {interval}`"
    report("checkpoint_interval", message, remedy, f"checkpoint_interval={interval}")


def buffers(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Statistics of a node's own mean something only where its own model is evaluated."""
    algorithm = conf["algorithm"]
    if conf["buffers"] != "local" or algorithm.get("_own_models_"):
        return
    reason = (
        "whose peers all hold one model"
        if not registry.has_server(algorithm)
        else "whose server evaluates, and a worker's own statistics never reach it"
    )
    report(
        "buffers",
        f"is local, and the algorithm is {algorithm['_name_']}, {reason}",
        "write `buffers: aggregate`, or `reestimate`; or choose an algorithm whose nodes keep their own models",
    )


def scores(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that scores by class have classes."""
    by_class = [name for name in conf["scores"] if name in ("per_class", "confusion")]
    task = conf["task"]
    if by_class and task["_targets_"] != "classes":
        report(
            "scores",
            f"has {by_class[0]}, and task {task['_name_']} learns {task['_targets_']}, not classes",
            "leave it out; `scores: [nodes]` is of any task",
        )


def weights(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the weights to start from are there."""
    given = conf["init_from"]
    if given is None:
        return
    path = weights_path(given)
    if weights_record(given):
        if not given.endswith(path.name) and (step := replaced_at(path.parent)):
            remedy = "`kuiper collect JOB` brings the newer one; to start from the old one, name its file"
            report("init_from", f"is {shown(given)}, whose model here was replaced on its host at step {step}", remedy)
        return
    unreadable = f"and {path} cannot be read" if path.exists() else f"and there is no {path}"
    remedy = (
        "give a file, or the directory of a run that has saved its model; `kuiper collect JOB` brings it from a host"
    )
    report("init_from", f"is {shown(given)}, {unreadable}", remedy)


def momentum(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Refuse a momentum of the optimizer that quasi_global cannot take as its own, unless a stored run continues."""
    algorithm, value = conf["algorithm"], conf["optimizer"].get("momentum")
    has_own = algorithm["_target_"] == "kuiper.algorithms.gossip.QuasiGlobal" and algorithm.get("beta")
    if has_own and value and not spec.is_of_stored_run:
        fixes = ["optimizer.momentum=0"] + ["optimizer.nesterov=false"] * bool(conf["optimizer"].get("nesterov"))
        message = f"is {value}, and quasi_global has its own, algorithm.beta, so momentum would be applied twice"
        report("optimizer.momentum", message, f"set {' and '.join(fixes)} for this algorithm", *fixes)


def partners(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that choices that need one of another group have it."""
    for group, choice in conf.items():
        wanted = choice.get("_with_") if isinstance(choice, dict) else None
        for other, names in (wanted or {}).items():
            if conf[other]["_name_"] not in names:
                report(
                    group,
                    f"is {choice['_name_']}, and {other} is {conf[other]['_name_']}, "
                    f"which must then be {' or '.join(names)}",
                    f"write `{other}: {names[0]}`, or choose another {group}",
                )
