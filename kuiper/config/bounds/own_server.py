"""Checks of jobs with the user's `server_update`, `server_message`, `received` or `upload`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from kuiper import registry
from kuiper.boundary.functions import EVALUATE, EXCHANGING, ON_NODES, ON_SERVER
from kuiper.config import inline
from kuiper.config.bounds import privacy
from kuiper.config.bounds.own_step import offered_parameters
from kuiper.config.bounds.personal import scores_held_out
from kuiper.registry import Conf
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report

KEYS = tuple(ON_SERVER)
READING_MODELS = EXCHANGING
"""The functions that get a model outside training and evaluation, where re-estimated statistics are blank."""
ARGUMENTS = {key: each.with_messages for key, each in ON_NODES.items() if each.with_messages}
"""The arguments that depend on the server's functions, by the key of the function that may take them."""
Takes = Mapping[str, Collection[str]]
"""Those of `ARGUMENTS` that the job's functions take."""
_LOCAL_ONLY = "kuiper.algorithms.federated.private_layers.LocalOnly"


def shares_no_weights(algorithm: Conf) -> bool:
    """Return True for `local_only`."""
    return algorithm.get("_target_") == _LOCAL_ONLY


def has_peers(algorithm: Conf) -> bool:
    """Return True if nodes keep models of their own without a server."""
    return bool(algorithm.get("_own_models_")) and not registry.has_server(algorithm)


def allow_for_uploads(algorithm: dict[str, Any], update: Conf, spec: Spec) -> None:
    """Let `local_only` accept an aggregator and attacks on updates, if the `local_update` may have an upload."""
    names = offered_parameters(update, spec)
    if shares_no_weights(algorithm) and (names is None or "upload" in names):
        algorithm["_uses_"] = [*dict.fromkeys([*algorithm["_uses_"], "aggregator", "pre_aggregator"])]
        algorithm["_attacks_"] = [*dict.fromkeys([*algorithm["_attacks_"], "rows", "gather"])]


def scoring_reads(conf: Conf, takes: Takes) -> set[str]:
    """Return the arguments on which a score depends: those of `evaluate`, and of a step that fine-tunes or scores."""
    steps = conf["fine_tune_steps"] or (conf["train_step"] and not conf["evaluate"])
    in_steps = {*takes["local_update"], *takes["train_step"]} & {"received"} if steps else set()
    return {*takes["evaluate"], *in_steps}


def refusals(conf: Conf, takes: Takes) -> Iterator[tuple[str, str, str]]:
    """Yield the key, message and remedy of each setting that cannot go with the server's functions and messages."""
    algorithm, reads = conf["algorithm"], scoring_reads(conf, takes)
    used = [(key, "is set") for key in KEYS if conf[key]]
    used += [(key, f"takes `{name}`") for key, names in takes.items() for name in sorted(names)]
    if has_peers(algorithm):
        used = [each for each in used if each not in _accepted_from_peers(conf)]
        if ("local_update", "takes `upload`") in used and not any(conf[key] for key in KEYS):
            yield "local_update", "takes `upload`, which only a peer_update reads", "add one, with `algorithm: d_psgd`"
            return
    if used and (reason := _unsupported(algorithm)):
        remedy = "choose a federated algorithm with rounds, such as fedavg, fedper or local_only"
        for key, said in dict(used).items():
            yield key, f"{said}, and algorithm {algorithm['_name_']} {reason}", remedy
        return
    if conf["server_update"] and privacy.mechanism(conf):
        yield "server_update", "is set, and it would see single updates, which central_dp must hide", "leave out one"
    if "upload" in takes["local_update"]:
        yield from _against_uploads(conf)
    rule = conf.get("aggregator") or {}
    if "received" in {*takes["local_update"], *takes["train_step"]} and "root" in rule.get("_context_", ()):
        message = f"is {rule['_name_']}, and the server gets no `received` to train on root data with"
        yield "aggregator", message, "choose another aggregator"
    on_own_data = "nodes" in conf["scores"] or scores_held_out(conf, reads) or conf["client_dataset"]
    if (names := sorted(reads - {"received"})) and not (on_own_data or has_peers(algorithm)):
        message = f"takes `{names[0]}`, and no client is scored on its own data"
        yield "evaluate", message, "write `client_holdout: 0.25`, or remove that argument"
    for key in ("eval_at_time", "eval_at_bytes") if reads - (set() if has_peers(algorithm) else {"node"}) else ():
        if conf[key]:
            yield key, f"is set, and scores need `{max(reads)}`, which is not kept for earlier rounds", "leave it out"


def _accepted_from_peers(conf: Conf) -> list[tuple[str, str]]:
    accepted = [("evaluate", f"takes `{name}`") for name in ON_NODES[EVALUATE].optional if name != "received"]
    return accepted + [("local_update", "takes `upload`")] * bool(conf["peer_update"])


def _unsupported(algorithm: Conf) -> str:
    built_in = [one for one in registry.table("algorithm").values() if one["_target_"] == algorithm["_target_"]]
    if not algorithm.get("_cohort_"):
        return "has no server that selects clients for rounds"
    if "concurrency" in algorithm:
        return "is asynchronous, so its clients answer the messages of different rounds"
    reason = next((one.get("_refuses_", {}).get("local_update") for one in built_in), None)
    return f"accepts no own functions: it {reason}" if reason else ""


def _against_uploads(conf: Conf) -> Iterator[tuple[str, str, str]]:
    for key in ("central_dp", "local_dp"):
        if (conf.get(key) or {}).get("_name_", "none") != "none":
            message = "is set, and covers only the change of the weights, not the `upload` of local_update"
            yield key, message, "leave it out, or send no upload"
    if registry.acts_on(attack := conf["attack"]) == "batches":
        message = f"is {attack['_name_']} with knowledge own, which cannot be computed for the `upload` of local_update"
        yield "attack", message, "leave out attack.knowledge, or choose another attack"


def check(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Report the refusals that the spec and the signatures in the user's files show. Building the job finds all."""
    for key in KEYS:
        if conf[key] and not inline.is_inline(conf[key]):
            report(key, "names no _target_", f"write `{key}: {{_target_: mine.function}}`")
    if any(conf[key] for key in READING_MODELS):
        named = {key: offered_parameters(conf[key], spec) for key in ARGUMENTS if inline.is_inline(conf[key])}
        takes = {key: set(ARGUMENTS[key]) & (named.get(key) or set()) for key in ARGUMENTS}
        for key, message, remedy in refusals(conf, takes):
            report(key, message, remedy, *([f"{key}=null"] if _unsupported(conf["algorithm"]) else []))
