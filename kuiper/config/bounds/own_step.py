"""Checks of jobs with the user's `train_step` or `local_update`: nothing that the spec asks for is left out."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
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


def unused_optimizer(spec: Spec, conf: Mapping[str, Any]) -> list[str]:
    """Warn if the spec sets `optimizer`, and the `local_update` does not take it."""
    function = conf.get("local_update")
    is_set = any(key.partition(".")[0] == "optimizer" for key in spec.job_conf)
    names = offered_parameters(function, spec) if function and is_set and inline.is_inline(function) else None
    if names is None or "optimizer" in names or "${optimizer" in repr(spec.job_conf):
        return []
    return [
        f"optimizer has no effect on the jobs with local_update {conf['local_update']['_target_']}, which takes no "
        "`optimizer`; add that argument, or set the function's own learning rate beside its `_target_`"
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
    if needing and targets.refusal(function["_target_"], spec.allow, spec.path.parent, call, here=False)[0]:
        message = f"takes no `optimizer`, through which kuiper applies {' and '.join(needing)}"
        remedy = "add that argument and call `optimizer.step()`, or do this in the function"
        if spec.cell and "local_update" in spec.cell.settings and "schedule" in needing:
            remedy += " and schedule only the others, as in `together: [{local_update: [A, B], schedule: [S, null]}]`"
        report("local_update", message, remedy)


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


CHECKS = (
    ({"algorithm", "local_update", "server_update", "server_message"}, subclass),
    ({*STEPS, "engine", "loss"}, either),
    ({"local_update", "algorithm", "attack", "optimizer", "schedule", "grad_accumulation"}, local_update),
)
