"""Checks of the Byzantine nodes and their attack."""

from collections.abc import Collection, Iterator
from math import ceil
from typing import Any

from kuiper import registry
from kuiper.config import attacked, inline, signatures, targets
from kuiper.config.bounds.attack_share import drawn_attackers
from kuiper.config.bounds.rows import arrival, declared
from kuiper.spec.job import Spec
from kuiper.spec.problems import Kind, Report
from kuiper.spec.schema import shown

_IDENTITIES = {"kuiper.attacks.own.drop": ("p", 0), "kuiper.attacks.own.reverse": ("c", -1)}
"""The parameter and value with which an attack returns its input."""
_IN_TRAINING = "remove that argument, or attack in a train_step or local_update that takes `byzantine`"
_RARE = 0.001
"""Probability of a missed step below which `check` does not warn."""


def counts(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that num_byzantine and f are less than num_workers."""
    n = conf["num_workers"]
    for key in ("num_byzantine", "f"):
        if conf[key] is not None and conf[key] >= n:
            report(key, f"is {conf[key]}, and must be less than num_workers, {n}", f"write at most {n - 1}")


def timing(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Refuse `byzantine_timing: first` for gossip, all-reduce and asynchronous servers, which would ignore it."""
    algorithm = conf["algorithm"]
    peers_take_all = registry.uses(algorithm, "topology") or not registry.uses(algorithm, "aggregator")
    ignored = "concurrency" in algorithm if registry.has_server(algorithm) else peers_take_all
    if conf["byzantine_timing"] == "first" and ignored:
        report(
            "byzantine_timing",
            f"is first, but in {algorithm['_name_']} every message arrives at the time of its device",
            "remove byzantine_timing, or write `byzantine_timing: device`",
        )


def byzantine(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the list of Byzantine nodes."""
    nodes, n, count = conf["byzantine"], conf["num_workers"], conf["num_byzantine"]
    if nodes is None:
        return
    outside = [node for node in nodes if node >= n]
    if outside:
        report(
            "byzantine", f"names node {outside[0]}, and nodes are 0 to {n - 1} (num_workers {n})", "name worker nodes"
        )
    check_node_list("byzantine", nodes, count, report)


def check_node_list(key: str, nodes: list[int], count: int, report: Report) -> None:
    """Check that `byzantine` or `byzantine_servers` names `count` different nodes."""
    if len(set(nodes)) < len(nodes):
        report(key, f"is {shown(nodes)}, which names a node twice", "name each once")
    if len(nodes) != count:
        report(
            key,
            f"names {len(nodes)} nodes, and num_{key} is {count}",
            f"write `num_{key}: {len(nodes)}`, or leave {key} out to have them drawn by seed",
        )


def attack(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the attack has attackers, and that the algorithm supports it."""
    attack, algorithm = conf["attack"], conf["algorithm"]
    kind, carried = registry.acts_on(attack), algorithm.get("_attacks_") or []
    if kind == "none":
        return
    if {"labels", "inputs"} <= set(carried):
        carried = [*carried, "samples"]
    measures_only = kind == "samples" and attack.get("fraction") == 0
    if conf["num_byzantine"] == 0 and not measures_only:
        baseline = "; `attack.fraction: 0` only measures attack_success_rate" if kind == "samples" else ""
        report(
            "attack",
            f"is {attack['_name_']}, and num_byzantine is 0: no node would attack",
            "write `num_byzantine: 1` or more, or `attack: none`" + baseline,
            kind=Kind.NO_ATTACKERS,
        )
    derived, n, count = attack.get("_derives_"), conf["num_workers"], conf["num_byzantine"]
    if derived and attack[derived] is None and not 0 < n - count - (n // 2 + 1 - count) < n - count:
        report(
            f"attack.{derived}",
            f"is empty, and follows from n = {n} and {count} attackers only where n > 2 and attackers are at most half",
            f"write a number as attack.{derived}, or lower num_byzantine",
        )
    elif derived and attack[derived] is None and kind == "gather" and algorithm.get("_draws_peers_"):
        message = f"is empty, and cannot be derived for {algorithm['_name_']}, whose nodes meet in pairs"
        report(f"attack.{derived}", message, f"write a number as attack.{derived}")
    if attack.get("_uses_rule_") and not registry.uses(algorithm, "aggregator"):
        report(
            "attack",
            f"is {attack['_name_']}, which searches against the rule, and {algorithm['_name_']} has none",
            "choose another attack, or an algorithm with a rule",
            "attack=null",
        )
    if kind not in carried:
        on = ", ".join(carried) or "nothing"
        own = "knowledge" in attack and kind != "batches" and "batches" in carried
        remedy = ("set attack.knowledge to own, or " if own else "") + "choose another attack or another algorithm"
        named = attack["_name_"] + (" with knowledge own" if kind == "batches" else "")
        message = f"is {named}, which acts on {kind}; {algorithm['_name_']} carries only attacks on {on}"
        report("attack", message, remedy, "attack.knowledge=own" if own else "attack=null")


def arguments(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the job can supply the `model` and the `step` that the user's attacks take."""
    folder, update = spec.path.parent, conf["local_update"]
    for key in (key for key in ("attack", "server_attack") if inline.is_inline(conf[key])):
        call = signatures.call_of("attack", conf[key])
        takes = {*targets.unset_parameters(conf[key], folder, len(call.positional)), *(call.per_call or ())}
        for message, remedy in unavailable(conf, key, takes):
            report(key, message, remedy)
        may_upload = "model" in takes and conf["server_update"] and inline.is_inline(update)
        if may_upload and "upload" in (targets.parameters(update["_target_"], folder) or ()):
            report(key, "takes `model`, and would also act on the `upload` of local_update", _IN_TRAINING)


def unavailable(conf: registry.Conf, key: str, takes: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield a message and a remedy if the attack under a key takes a `model` or a `step` that it cannot get."""
    algorithm, kind = conf["algorithm"], registry.acts_on(conf[key])
    name, has_ticks = algorithm["_name_"], algorithm["_target_"].endswith(".ADPSGD") or algorithm.get("non_iid")
    if "step" in takes and kind in ("labels", "inputs", "samples"):
        yield f"takes `step`, which an attack on {kind} does not get", _IN_TRAINING
    elif "step" in takes and has_ticks:
        yield f"takes `step`, and {name} numbers its messages by exchange, not by step", _IN_TRAINING
    if "model" not in takes:
        return
    if kind not in ("gather", "neighbours", "rows"):
        yield f"takes `model`, which an attack on {kind} does not get", _IN_TRAINING
    elif key == "server_attack" or not (registry.has_server(algorithm) or attacked.message(algorithm) == "gradient"):
        yield f"takes `model`, and in {name} it acts on models", "remove it: the first argument holds the models"
    elif "outer_lr" in algorithm and algorithm.get("fragments", 1) > 1:
        yield f"takes `model`, and {name} sends fragments of it", "write `algorithm.fragments: 1`"


def own_batches(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that an attack on own batches has enough of them to try the rule."""
    attack, rule, pres = conf["attack"], conf["aggregator"], conf["pre_aggregator"]
    if registry.acts_on(attack) != "batches" or not attack.get("_uses_rule_"):
        return
    rows = attack["batches"] + conf["num_byzantine"]
    message, _ = registry.refusal(pres, rule, rows, declared(conf))
    if message:
        least = registry.min_rows_of_chain(pres, rule, declared(conf)) - conf["num_byzantine"]
        report(
            "attack.batches",
            f"is {attack['batches']}, too few to try the rule on these and "
            f"{conf['num_byzantine']} attackers' rows: {message}",
            f"write `batches: {least}` or more",
        )


def warnings(conf: dict[str, Any]) -> Iterator[str]:
    """Yield the reasons why the attack will miss some or all of the attackers' messages, or have no effect."""
    attack, algorithm, count = conf["attack"], conf["algorithm"], conf["num_byzantine"]
    name, kind = attack["_name_"], registry.acts_on(attack)
    if kind == "none" or not count:
        return
    if algorithm["_target_"].endswith(".NoComm"):
        yield f"attack {name} reaches no honest node: the nodes of {algorithm['_name_']} send nothing"
    if ignored := [each for each in attack.get("_context_") or () if each != "model"]:
        yield f"attack._context_ has {ignored[0]}, which only aggregators get; remove it"
    parameter, value = _IDENTITIES.get(attack.get("_target_"), ("", None))
    if parameter and attack.get(parameter) == value:
        yield f"attack.{parameter} is {value}, with which {name} changes nothing; write another value"
    if kind == "gather" and registry.has_server(algorithm) and (missed := _only_attackers(conf)) >= _RARE:
        got, unit = arrival(conf), registry.unit(conf)
        when = "never act" if missed == 1 or got.rows == 1 else f"miss about {100 * missed:.2g}% of the {unit}s"
        own = ", or write `knowledge: own` in the attack" if "knowledge" in attack else ""
        yield (
            f"attack {name} will {when}: it computes its messages from the honest ones of the same {unit}, and with "
            f"{got.why} the attackers can be alone; raise {got.key} above {count}{own}"
        )


def _only_attackers(conf: dict[str, Any]) -> float:
    """Return the probability that all messages which a server accepts in a step are from attackers."""
    algorithm, n = conf["algorithm"], conf["num_workers"]
    asked = accepted = arrival(conf).rows
    if conf["byzantine_timing"] != "device" and "concurrency" not in algorithm:  # attackers arrive first
        asked = min(n, ceil(round(accepted * registry.overcommit(conf), 9))) if "overcommit" in algorithm else n
    return sum(chance for drawn, chance in drawn_attackers(conf, asked).items() if drawn >= accepted)
