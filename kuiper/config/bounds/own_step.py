"""Checks of jobs with the user's `train_step` or `local_update`: nothing that the spec asks for is left out."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from kuiper.boundary.functions import STEPS
from kuiper.config import inline, targets
from kuiper.config.bounds import step_needs
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report

LIGHTNING_OPTIMIZER = "kuiper.tasks.ready_steps.lightning_optimizer"
_USE_A_STEP = "write the method as a `train_step`"


def is_constant(schedule: Mapping[str, Any]) -> bool:
    """Return True if a schedule never changes the learning rate."""
    return schedule["_name_"] == "constant" and not schedule.get("warmup")


def offered_parameters(function: Mapping[str, Any], spec: Spec) -> set[str] | None:
    """Return the parameters of an inline function that the spec leaves to kuiper; None if they are not known."""
    names = targets.parameters(function.get("_target_"), spec.path.parent)
    return None if names is None else names - function.keys()


def has_own_optimizer(conf: Mapping[str, Any], folder: Path) -> bool:
    """Return True if its signature shows that the job's `local_update` does not take kuiper's optimizer."""
    function = conf.get("local_update")
    if not (function and inline.is_inline(function)):
        return False
    names = targets.parameters(function.get("_target_"), folder)
    return names is not None and "optimizer" not in names - function.keys()


def unused_keys(spec: Spec, conf: Mapping[str, Any]) -> list[str]:
    """Return those of `optimizer` and `schedule` that the spec sets for a `local_update` with its own optimizer."""
    if not has_own_optimizer(conf, spec.path.parent):
        return []
    algorithm = conf["algorithm"]
    is_set = any(key.partition(".")[0] == "optimizer" for key in spec.job_conf)
    uses_rate = "local_steps" not in algorithm or algorithm.keys() & {"outer_lr", "q"}  # in a formula of its own
    is_unused = {
        "optimizer": is_set and not re.search(r"\$\{[^}]*\boptimizer\b", repr(spec.job_conf)),
        "schedule": not (is_constant(conf["schedule"]) or uses_rate),
    }
    return [key for key in is_unused if is_unused[key]]


def unused_optimizers(jobs: Sequence[tuple[Spec, Mapping[str, Any]]]) -> Iterator[str]:
    """Yield `unused_optimizer` for some jobs. A function may ignore a baseline's optimizer, but not a varied one."""
    confs = [(spec, config["conf"]) for spec, config in jobs]
    used = {repr(conf["optimizer"]) for spec, conf in confs if "optimizer" not in unused_keys(spec, conf)}
    given: dict[str, set[str]] = {}
    for _, conf in confs:
        given.setdefault(repr(conf.get("local_update")), set()).add(repr(conf["optimizer"]))
    for spec, conf in confs:
        own = given[repr(conf.get("local_update"))]
        yield from unused_optimizer(spec, conf, is_for_baseline=len(own) == 1 and own <= used)


def unused_optimizer(spec: Spec, conf: Mapping[str, Any], is_for_baseline: bool = False) -> list[str]:
    """Return a warning about the `unused_keys`, except for an optimizer that the spec sets for a baseline."""
    if not (keys := [key for key in unused_keys(spec, conf) if key != "optimizer" or not is_for_baseline]):
        return []
    return [
        f"{' and '.join(keys)} {'have' if keys[1:] else 'has'} no effect on the jobs with local_update "
        f"{conf['local_update']['_target_']}, which takes no `optimizer`; add that argument, or let the function set "
        "its own learning rate"
    ]


def either(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the settings that both kinds of function exclude."""
    given = [key for key in STEPS if conf[key]]
    if not given:
        return
    if len(given) > 1:
        report("local_update", "is set, and so is train_step", "keep one; local_update can call your step itself")
    if isinstance(conf["local_update"], Mapping) and not inline.is_inline(conf["local_update"]):
        report("local_update", "names no _target_", "write `local_update: {_target_: mine.update}`")
    if conf["engine"] == "batched":
        report("engine", f"is batched, and {given[0]} runs for one node at a time", "leave it out")
    if conf["train_step"] and conf["loss"]:
        report("loss", "is set, and train_step computes the loss itself", "leave it out (-o loss=null)")


def local_update(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that all that the job does inside a local step can be applied to the user's function."""
    function, algorithm = conf["local_update"], conf["algorithm"]
    if not inline.is_inline(function):
        return
    needs = step_needs.needs_of(targets.lineage(algorithm["_target_"], spec.path.parent))
    if needs.is_certain and (fault := step_needs.unmet(needs, conf)):
        report(*fault, "local_update=null")
        return
    for key, reason in _impossible(conf):
        report(key, f"is set, and cannot be applied to local_update: {reason}", f"leave it out, or {_USE_A_STEP}")
    call = inline.call_of("local_update", function)
    call = replace(call, keywords=[*call.keywords, "optimizer"], only_keywords=True, per_call=["optimizer"])
    needing = list(_needing_optimizer(conf, needs))
    if needing == ["schedule"] and "schedule" in unused_keys(spec, conf):
        return
    if needing and targets.refusal(function["_target_"], spec.allow, spec.path.parent, call)[0]:
        message = f"takes no `optimizer`, through which kuiper applies {' and '.join(needing)}"
        report("local_update", message, "add that argument and call `optimizer.step()`, or do this in the function")


def _impossible(conf: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    algorithm = conf["algorithm"]
    if conf["grad_accumulation"] > 1:
        yield "grad_accumulation", "the function decides when to step"
    if conf["attack"].get("neurotoxin"):
        yield "attack.neurotoxin", "its mask needs the gradient of a single loss"
    for key, default in (("fragments", 1), ("delay", 0)) if "outer_lr" in algorithm else ():
        if algorithm.get(key, default) != default:
            yield f"algorithm.{key}", "streaming merges fragments between the function's steps"
    if algorithm.get("momentum") == "mixed":
        yield "algorithm.momentum", "the state of its optimizer stays with the node"
    if any("_target_" in group for group in conf["optimizer"].get("param_groups", ())):
        yield "optimizer.param_groups", "the function gets one optimizer, and a group has another"


def _needing_optimizer(conf: Mapping[str, Any], needs: step_needs.Needs) -> Iterator[str]:
    algorithm = conf["algorithm"]
    if algorithm.get("proximal_mu") or (needs.adds_terms and needs.is_certain):
        yield f"the terms of {algorithm['_name_']}"
    if not is_constant(conf["schedule"]):
        yield "schedule"
    if conf["attack"].get("lr_scale") not in (None, 1):
        yield "attack.lr_scale"
    yield from (key for key in ("clip_grad_norm", "fine_tune_lr") if conf[key])


def subclass(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the server's functions against the needs that the user's algorithm inherits."""
    target = conf["algorithm"]["_target_"]
    if not (target.startswith("kuiper.") or conf["local_update"]):
        needs = step_needs.needs_of(targets.lineage(target, spec.path.parent))
        if needs.is_certain and (fault := step_needs.unmet(needs, conf)):
            report(*fault)
