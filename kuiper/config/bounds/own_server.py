"""Checks of jobs with the user's functions on the server, `received` or `upload`."""

from collections.abc import Iterator
from typing import Any

from kuiper import registry
from kuiper._base.score.names import server_primary
from kuiper.boundary.functions import (
    EVALUATE,
    EXCHANGING,
    FUNCTIONS,
    ON_NODES,
    ON_SERVER,
    PERSONAL_MODEL,
    SERVER_MESSAGE,
    SERVER_SELECT,
    SERVER_UPDATE,
)
from kuiper.config import inline
from kuiper.config.arguments import ARGUMENTS, Takes, named_arguments, scoring_reads, sends_own_weights
from kuiper.config.bounds import privacy
from kuiper.config.bounds.own_step import offered_parameters
from kuiper.config.scoring import expected_facts, needing_one_model, scoring_plan
from kuiper.registry import Conf
from kuiper.results.scoring_plan import ScoringPlan
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report

KEYS = tuple(ON_SERVER)
_LOCAL_ONLY = "kuiper.algorithms.federated.private_layers.LocalOnly"


def shares_no_weights(algorithm: Conf) -> bool:
    """Return True for `local_only`."""
    return algorithm.get("_target_") == _LOCAL_ONLY


def has_peers(algorithm: Conf) -> bool:
    """Return True if nodes keep models of their own without a server."""
    return registry.family(algorithm) == "gossip"


def allow_for_uploads(algorithm: dict[str, Any], update: Conf, spec: Spec) -> None:
    """Let `local_only` accept an aggregator and attacks on updates, if the `local_update` may have an upload."""
    names = offered_parameters(update, spec)
    if shares_no_weights(algorithm) and (names is None or "upload" in names):
        algorithm["_uses_"] = [*dict.fromkeys([*algorithm["_uses_"], "aggregator", "pre_aggregator"])]
        algorithm["_attacks_"] = [*dict.fromkeys([*algorithm["_attacks_"], "rows", "gather"])]


def refusals(conf: Conf, takes: Takes, plan: ScoringPlan) -> Iterator[tuple[str, str, str]]:
    """Yield the key, message and remedy of each setting that cannot go with the server's functions and messages."""
    used = _server_features(conf, takes)
    yield from _against_client_models(conf, takes)
    if unsupported := list(_against_algorithm(conf, used)):
        yield from unsupported
        return
    if "concurrency" in conf["algorithm"] and conf["clock"] == "wall":
        for key, said in {key: said for key, said in used if key != SERVER_UPDATE}.items():
            message = f"{said}, and on the wall clock no checkpoint matches asynchronous clients and their messages"
            yield key, message, "write `clock: virtual`"
    if conf[SERVER_SELECT]:
        yield from _against_select(conf)
    if "send" in takes[SERVER_MESSAGE]:
        yield from _against_send(conf, takes, plan)
    if conf["server_update"] and privacy.mechanism(conf):
        yield "server_update", "is set, and it would see single updates, which central_dp must hide", "leave out one"
    if "upload" in takes["local_update"]:
        yield from _against_uploads(conf)
    rule = conf.get("aggregator") or {}
    if "received" in {*takes["local_update"], *takes["train_step"]} and "root" in rule.get("_context_", ()):
        message = f"is {rule['_name_']}, and the server gets no `received` to train on root data with"
        yield "aggregator", message, "choose another aggregator"
    yield from _against_scoring(conf, takes, plan)


def _server_features(conf: Conf, takes: Takes) -> list[tuple[str, str]]:
    """Return the key and a phrase for each function and argument of the job that needs a federated server."""
    used = [(key, "is set") for key in KEYS if conf[key]]
    used += [(key, f"takes `{name}`") for key, names in takes.items() if key in ON_NODES for name in sorted(names)]
    used = [(key, "is set" if (key, said) == (PERSONAL_MODEL, "takes `node`") else said) for key, said in used]
    accepted = _accepted_from_peers(conf) if has_peers(conf["algorithm"]) else []
    return [each for each in used if each not in accepted]


def _against_algorithm(conf: Conf, used: list[tuple[str, str]]) -> Iterator[tuple[str, str, str]]:
    algorithm = conf["algorithm"]
    if has_peers(algorithm) and ("local_update", "takes `upload`") in used and not any(conf[key] for key in KEYS):
        yield "local_update", "takes `upload`, which only a peer_update reads", "add one, with `algorithm: d_psgd`"
        return
    remedy = "choose a federated algorithm with rounds, such as fedavg, fedper or local_only"
    for key, said in dict(used).items():
        if reason := _unsupported(algorithm, key):
            yield key, f"{said}, and algorithm {algorithm['_name_']} {reason}", remedy


def _against_scoring(conf: Conf, takes: Takes, plan: ScoringPlan) -> Iterator[tuple[str, str, str]]:
    reads, among_peers = scoring_reads(conf, takes), has_peers(conf["algorithm"])
    is_scored = plan.scores_clients or "client_models" in conf["scores"] or conf["client_dataset"]
    is_open = conf["partition"].get("_as_given_")  # The build checks again, when it has the data.
    if (names := sorted(reads - {"received"})) and not (is_scored or among_peers or is_open):
        message = f"takes `{names[0]}`, and no client is scored on its own data"
        remedy = "write `client_holdout: 0.25`"
        if "state" in names:
            remedy += ", or `scores: [client_models]`"
        yield "evaluate", message, f"{remedy}; or remove that argument"
    needs_last_round = bool(reads if among_peers else reads - {"node"})
    for key in ("eval_at_time", "eval_at_bytes"):
        if conf[key] and needs_last_round:
            yield key, f"is set, and scores need `{max(reads)}`, which is not kept for earlier rounds", "leave it out"
    if conf["save_model"] == "best" and "state" in reads and is_scored and not among_peers:
        message = "is best, and the server does not have the `state` with which each client is scored"
        yield "save_model", message, "leave it out"


def against_server_primary(conf: Conf) -> Iterator[tuple[str, str, str]]:
    """Yield the refusals of a job whose primary metric is a number that `server_update` returns."""
    lacking = {"eval_at_time": "at a budget", "eval_at_bytes": "at a budget", "patience": "on the validation set"}
    for key, where in lacking.items():
        if conf[key]:
            yield key, f"is set, and a primary metric from server_update has no value {where}", "leave it out"


def _against_client_models(conf: Conf, takes: Takes) -> Iterator[tuple[str, str, str]]:
    algorithm = conf["algorithm"]
    may_be_personal = algorithm.get("_personal_") or not algorithm["_target_"].startswith("kuiper.")
    has_models = conf[PERSONAL_MODEL] or "state" in takes[EVALUATE] or sends_own_weights(takes)
    keeps_models = algorithm.get("_cohort_") and has_models
    if "client_models" in conf["scores"] and not (may_be_personal or keeps_models):
        remedy = "leave it out, or load a federated client's model from its `state` in a `personal_model`"
        yield "scores", f"has client_models, and {algorithm['_name_']} keeps no personal models on clients", remedy


def _against_select(conf: Conf) -> Iterator[tuple[str, str, str]]:
    if (name := conf.get("selector", {}).get("_name_", "random")) != "random":
        yield SERVER_SELECT, f"is set, and selector {name} also chooses the clients", "leave out one"
    if "selection" in registry.also_acts_on(conf["attack"]).values():
        yield SERVER_SELECT, "is set, and attack.forced also chooses clients", "select the attackers in your function"
    if privacy.mechanism(conf):
        yield SERVER_SELECT, "is set, and central_dp must sample every client independently", "leave out one"


def _against_send(conf: Conf, takes: Takes, plan: ScoringPlan) -> Iterator[tuple[str, str, str]]:
    if shares_no_weights(conf["algorithm"]):
        yield SERVER_MESSAGE, "takes `send`, and no weights travel under local_only", "write `algorithm: fedavg`"
    if "concurrency" in conf["algorithm"]:
        message = "takes `send`, and an asynchronous server keeps only the global models that its clients began from"
        yield SERVER_MESSAGE, message, "return the tensors in the message, and load them in local_update"
    if _takes_scale(conf):
        message = "takes `scale`, and with the `send` of server_message, `model + scale * update` is no client's model"
        yield "aggregator", message, "choose another aggregator, or use `client.weights` in a server_update"
    if sends_own_weights(takes) and plan.scores_clients:
        for key, said in needing_one_model(conf).items():
            yield key, f"{said}, and with `send` each client is scored with its own weights", "leave it out"


def _takes_scale(conf: Conf) -> bool:
    return "aggregator" in conf and "scale" in registry.context(conf["pre_aggregator"], conf["aggregator"])


def warnings(conf: Conf) -> Iterator[str]:
    """Yield a warning if an aggregator takes stale updates for changes of the current model."""
    algorithm = conf["algorithm"]
    if "concurrency" in algorithm and algorithm.get("max_staleness") != 0 and _takes_scale(conf):
        yield (
            f"the aggregator takes `scale`, and under {algorithm['_name_']} `model + scale * update` is not the "
            "model of a client that began from older weights; a server_update gets that model as `client.weights`"
        )


def _accepted_from_peers(conf: Conf) -> list[tuple[str, str]]:
    accepted = [("evaluate", f"takes `{name}`") for name in ON_NODES[EVALUATE].optional if name != "received"]
    accepted += [(PERSONAL_MODEL, said) for said in ("is set", "takes `state`", "takes `local_data`")]
    return accepted + [("local_update", "takes `upload`")] * bool(conf["peer_update"])


def _unsupported(algorithm: Conf, key: str) -> str:
    built_in = [one for one in registry.table("algorithm").values() if one["_target_"] == algorithm["_target_"]]
    if not algorithm.get("_cohort_"):
        return "has no server that selects clients for rounds"
    if key == SERVER_SELECT:
        return "is asynchronous, so it has no cohort per round" if "concurrency" in algorithm else ""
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
    """Report the refusals that the spec and the known signatures show. Building the job finds all."""
    for key in (*KEYS, PERSONAL_MODEL):
        if conf[key] and not inline.is_inline(conf[key]):
            report(key, "names no _target_", f"write `{key}: {{_target_: mine.function}}`")
    if server_primary(conf) and not conf[EVALUATE]:  # That function may return a metric of this name itself.
        for refusal in against_server_primary(conf):
            report(*refusal)
    if not (any(conf[key] for key in (*KEYS, *EXCHANGING, PERSONAL_MODEL)) or "client_models" in conf["scores"]):
        return
    named = {key: named_arguments(conf, key, spec.path.parent) for key in ARGUMENTS}
    is_hidden = None in (named[EVALUATE], named[SERVER_MESSAGE])
    takes = {key: names or set() for key, names in named.items()}
    for key, message, remedy in refusals(conf, takes, scoring_plan(conf, expected_facts(conf, takes))):
        if not (key == "scores" and is_hidden):
            is_unsupported = key in FUNCTIONS and _unsupported(conf["algorithm"], key)
            report(key, message, remedy, *([f"{key}=null"] if is_unsupported else []))
