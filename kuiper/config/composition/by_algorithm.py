"""Defaults that depend on the algorithm: set those that follow from it, and ask for those that cannot."""

from collections.abc import Collection
from typing import Any

from kuiper import registry
from kuiper.compat.keys import with_defaults
from kuiper.config import inline
from kuiper.config.bounds import default_f
from kuiper.config.bounds.attack_share import default_selector
from kuiper.config.bounds.rows import byzantine_nodes
from kuiper.config.bounds.topology import built_in_topology, f_follows_graph
from kuiper.config.composition.draft import Draft
from kuiper.files.yaml_text import parse

_ALIE = "kuiper.attacks.alie.alie"
_SCHEDULES = ("kuiper.optim.schedules.", "torch.optim.lr_scheduler.", "timm.scheduler.")
_COMPRESSION = {"bfloat16": 2, "float16": 2, "qsgd": 4, "random_k": 9.5, "sign_norm": 32, "top_k": 50}
"""The ratio that each compressor is sure to reach with its defaults."""


def adapt_defaults(draft: Draft, conf: dict[str, Any], server_attack: Any) -> None:
    """Convert the defaults that the group files give for gradients, where nodes send updates or models.

    Args:
        server_attack: as the spec writes it.
    """
    if "algorithm" not in draft.good:
        return
    algorithm = conf["algorithm"]
    sends_gradients = not (algorithm.get("_cohort_") or registry.uses(algorithm, "topology"))
    # An update or a model moves against the gradient, so the same harm takes the opposite sign.
    if not sends_gradients and has_default(draft, conf, "attack", _ALIE, "z"):
        conf["attack"]["z"] *= -1
    if "server_attack" in draft.good and server_attack and not inline.is_inline(server_attack):
        name, written = registry.split(server_attack)
        attack = conf["server_attack"]
        if attack.get("_target_") == _ALIE and attack.get("z") and _is_left_open(draft, "attack", name, written, "z"):
            attack["z"] *= -1
    is_private = "central_dp" in draft.good and conf.get("central_dp", {}).get("_name_", "none") != "none"
    if is_private and has_default(draft, conf, "algorithm", algorithm["_target_"], "weighting"):
        algorithm["weighting"] = "uniform"


def ask_for_values(draft: Draft, conf: dict[str, Any]) -> None:
    """Report the defaults with which a method would not do what its name says. The spec may write the same values.

    Such a setting is left empty, so that a stored run which had the default differs in it, and keeps its value.
    """
    if not draft.good >= {"algorithm", "num_workers", "num_byzantine", "steps", "epochs"}:
        return
    algorithm, name = conf["algorithm"], conf["algorithm"]["_name_"]
    built_in = registry.table("algorithm").get(name, {})
    needed = built_in.get("_asks_for_")
    if needed == "compressor" and "compressor" in draft.unset:
        message = f"is missing, and without one {name} is plain gossip averaging"
        remedy = "add `compressor: top_k` or another, or `compressor: none` for a baseline"
        draft.report("compressor", message, remedy, "compressor=top_k")
        conf["compressor"] = None
    if needed == "aggregator" and conf["num_byzantine"] and "aggregator" in draft.unset and not conf["pre_aggregator"]:
        message = f"is missing, so {name} would average the messages of {conf['num_byzantine']} attackers"
        remedy = "add `aggregator: median` or another, or `aggregator: average` for a baseline"
        draft.report("aggregator", message, remedy, "aggregator=median")
        conf["aggregator"] = None
    is_rlr = "aggregator" in draft.good and (conf.get("aggregator") or {}).get("_name_") == "rlr"
    if is_rlr and "threshold" not in draft.choice("aggregator").parameters and not draft.spec.is_of_stored_run:
        remedy = "write a margin of votes: the authors use 4 of 10 clients, and 8 of 40; null is f + 1"
        draft.report("aggregator.threshold", "is missing, and f + 1 is too low to stop a backdoor", remedy)
    is_open = "fragments" in built_in and "local_steps" not in draft.choice("algorithm").parameters
    steps = conf["steps"] or 0  # The steps of `epochs` depend on the data.
    if is_open and (steps or conf["epochs"]) and steps <= algorithm["local_steps"] and algorithm["fragments"] == 1:
        length = f"these {steps} steps" if steps else f"{conf['epochs']:g} epochs may"
        message = f"is {algorithm['local_steps']} by default, so {length} synchronize only at the end"
        fewer = max(steps // 12, 1) if steps else 20
        draft.report(
            "algorithm.local_steps", message, f"write a value, such as {fewer}", f"algorithm.local_steps={fewer}"
        )
        algorithm["local_steps"] = None
    if conf["epochs"] and "schedule" in draft.good and not draft.spec.is_of_stored_run:
        _ask_for_schedule_unit(draft, conf)
    is_bare = "compressor" in draft.good and not draft.choice("compressor").parameters
    if algorithm.get("_reduces_") and is_bare and not draft.spec.is_of_stored_run:
        _ask_for_less_traffic(draft, conf)
    if conf["f"] is None and conf["num_byzantine"] and not (draft.problems or draft.spec.is_of_stored_run):
        _ask_for_f(draft, with_defaults(conf))


def _ask_for_f(draft: Draft, conf: dict[str, Any]) -> None:
    question = None
    if conf["algorithm"].get("_cohort_") and registry.uses(conf["algorithm"], "aggregator"):
        selector = default_selector(conf) if "selector" in draft.unset else conf.get("selector", {}).get("_name_")
        question = default_f.ask_in_rounds(conf, selector)
    elif f_follows_graph(conf) and (graph := built_in_topology(conf)):  # The build asks about the user's graph.
        question = default_f.ask_in_gossip(conf, graph, byzantine_nodes(conf))
    if question:
        draft.report("f", *question)


def _ask_for_schedule_unit(draft: Draft, conf: dict[str, Any]) -> None:
    """Ask for `step_every` unless a schedule only depends on the length of the job, or reacts to scores."""
    schedule, epochs = conf["schedule"], conf["epochs"]
    follows_length = schedule["_target_"].endswith(("constant", "cosine", "polynomial")) and not schedule.get("warmup")
    is_open = not schedule.get("step_every") and "step_every" not in draft.choice("schedule").parameters
    counts = schedule["_target_"].startswith(_SCHEDULES) and "Plateau" not in schedule["_target_"]
    if is_open and counts and not follows_length:
        message = f"is missing, and in a job of {epochs:g} epochs the schedule's numbers may mean epochs or steps"
        draft.report("schedule.step_every", message, "write epoch, or 1 for steps", "schedule.step_every=epoch")


def _ask_for_less_traffic(draft: Draft, conf: dict[str, Any]) -> None:
    """An all-reduce moves 2 (n - 1) gradients, but compressed ones cannot be added on their way: it moves n (n - 1)."""
    name, n = conf["compressor"]["_name_"], conf["num_workers"]
    if name not in _COMPRESSION or n <= 2 * _COMPRESSION[name]:
        return
    fact = f"multiplies the traffic by {n / 2 / _COMPRESSION[name]:.3g}"
    remedy = "write `row_dtype: bfloat16` instead, or choose power_sgd or an algorithm with a server"
    draft.report("compressor", f"is {name}, with which each of {n} nodes sends to all others; that {fact}", remedy)


def has_default(draft: Draft, conf: dict[str, Any], group: str, target: str, parameter: str) -> bool:
    """Return True if a group has this target, and the parameter has kuiper's default."""
    if group not in draft.good or conf[group].get("_target_") != target or not conf[group].get(parameter):
        return False
    choice = draft.choice(group)
    return _is_left_open(draft, group, choice.name, choice.parameters, parameter)


def _is_left_open(draft: Draft, group: str, name: str, written: Collection[str], parameter: str) -> bool:
    """Return True if neither the spec nor the user's group file sets a parameter."""
    if parameter in written:
        return False
    return name in registry.table(group) or parameter not in parse(draft.known.files[group][name].read_bytes())
