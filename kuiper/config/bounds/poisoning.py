"""Checks of an attack on samples: its trigger, its rounds, and what else it changes."""

from typing import Any

from kuiper import registry
from kuiper.config import signatures, targets
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report
from kuiper.spec.schema import shown


def trigger(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the form of a trigger, and that each part of a distributed one has an attacker."""
    attack, count = conf["attack"], conf["num_byzantine"]
    if not _is_backdoor(attack):
        return
    if (own := attack.get("trigger")) is not None:
        call = signatures.Call(
            ["inputs", *map(str, own.get("_args_", ()))], [*registry.target_parameters(own)], per_call=()
        )
        if "_target_" not in own:
            report("attack.trigger", "names no _target_", "write `trigger: {_target_: mine.function}`")
        elif any(fault := targets.refusal(own["_target_"], spec.allow, spec.path.parent, call)):
            report("attack.trigger", *fault)
        for other in filter(attack.get, ("words", "distributed")):
            report(f"attack.{other}", "is set, and attack.trigger replaces patches and words", "leave out one of them")
        return
    key = "patches" if attack["words"] is None else "words"
    parts = attack["patches"] if key == "patches" else attack["words"].split()
    if not parts:
        report(f"attack.{key}", "is empty", "write `patches: [[0, 0, 5, 5]]` for images, or `words: ...` for texts")
    for patch in attack["patches"]:
        if len(patch) != 4 or any(type(each) is not int for each in patch) or min(patch) < 0 or 0 in patch[2:]:
            remedy = "write [top, left, height, width]: whole numbers from 0, and sides of at least 1"
            report("attack.patches", f"has {shown(patch)}, which is no patch", remedy)
    if attack["distributed"] and attack["fraction"] and 0 < count < len(parts):
        report(
            "attack.distributed",
            f"is true, and {count} attackers would leave some of the {len(parts)} {key} untrained",
            f"write `num_byzantine: {len(parts)}` or more, or fewer {key}",
        )


def window(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the attack begins before it ends, and before the job does."""
    attack, unit = conf["attack"], registry.unit(conf)
    if not _is_backdoor(attack) or attack["start"] is None:
        return
    for name, last in (("attack.end", attack["end"]), (f"{unit}s", conf[f"{unit}s"])):
        if last is not None and attack["start"] > last:
            message = f"is {attack['start']}, and {name} is {last}: no {unit} would be attacked"
            report("attack.start", message, f"write at most {last}, or raise {name}")


def effects(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the job supports what the attack changes besides samples."""
    for name, changed in registry.also_acts_on(conf["attack"]).items():
        if refusal := _REFUSALS[changed](conf):
            report(f"attack.{name}", f"is {shown(conf['attack'][name])}, but {refusal[0]}", refusal[1])


def _training(conf: dict[str, Any]) -> tuple[str, str] | None:
    if registry.uses(conf["algorithm"], "selector"):
        return None
    return f"{conf['algorithm']['_name_']} has no federated clients", "leave it out, or choose fedavg or a variant"


def _selection(conf: dict[str, Any]) -> tuple[str, str] | None:
    algorithm, forced = conf["algorithm"], conf["attack"]["forced"]
    if not registry.uses(algorithm, "selector") or "concurrency" in algorithm:
        return f"{algorithm['_name_']} does not select a cohort per round", "leave it out"
    if _clips(conf.get("central_dp")):
        return "central_dp samples every client independently", "leave it out, and raise num_byzantine instead"
    if forced > conf["num_byzantine"]:
        return f"num_byzantine is {conf['num_byzantine']}", "force fewer attackers, or raise num_byzantine"
    cohort = algorithm.get(algorithm.get("_cohort_"), conf["num_workers"])
    if forced > cohort:
        return f"a round has {cohort} clients", f"write at most {cohort}"
    if registry.overcommit(conf) > 1 and conf["byzantine_timing"] is None:
        return (
            f"with algorithm.overcommit {algorithm['overcommit']} a selected attacker may be too slow to count",
            "write `overcommit: 1.0` or `byzantine_timing: first`; `byzantine_timing: device` accepts slow attackers",
        )
    return None


def _updates(conf: dict[str, Any]) -> tuple[str, str] | None:
    """Refuse a boost where the node's own optimizer or clipping would undo it before it is sent."""
    algorithm = conf["algorithm"]
    if _clips(conf.get("local_dp")):
        return "local_dp would clip the update on the attacker itself", "leave out one of the two"
    if "batches" in algorithm["_attacks_"]:  # nodes send what the learner computes
        return None
    if registry.has_server(algorithm):
        return f"{algorithm['_name_']} sends the result of many gradients, not each one", "leave it out"
    sends_gradients = registry.uses(algorithm, "aggregator") and not registry.uses(algorithm, "topology")
    is_sgd = conf["optimizer"]["_target_"].rpartition(".")[2] == "SGD"
    if sends_gradients or (is_sgd and not conf["clip_grad_norm"]):
        return None
    return (
        "a peer boosts its gradient, which an adaptive optimizer or clip_grad_norm would undo",
        "write `optimizer: sgd` without clip_grad_norm, or leave it out",
    )


def _clips(privacy: Any) -> bool:
    return isinstance(privacy, dict) and "clip" in privacy


def _is_backdoor(attack: dict[str, Any]) -> bool:
    return attack.get("_target_") == "kuiper.attacks.backdoor.backdoor"


_REFUSALS = {"training": _training, "selection": _selection, "updates": _updates}
