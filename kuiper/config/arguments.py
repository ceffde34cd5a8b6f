"""The arguments of the user's functions that belong to a node or carry a message. Imports no torch."""

from collections.abc import Collection, Mapping
from pathlib import Path

from kuiper._base.score.names import client_mean
from kuiper.boundary.functions import EVALUATE, EXCHANGING, FUNCTIONS, ON_NODES, PERSONAL_MODEL, SERVER_MESSAGE, STEPS
from kuiper.config import inline, targets
from kuiper.registry import Conf

ARGUMENTS = {key: each.with_messages for key, each in ON_NODES.items() if each.with_messages}
"""The arguments that depend on the server's functions, by the key of the function that may take them."""
ARGUMENTS[SERVER_MESSAGE] = ("client", "send")
ARGUMENTS[PERSONAL_MODEL] = ON_NODES[PERSONAL_MODEL].offered
Takes = Mapping[str, Collection[str]]
"""Those of `ARGUMENTS` that the job's functions take."""


def named_arguments(conf: Conf, key: str, folder: Path) -> set[str] | None:
    """Return those of `ARGUMENTS` that a function takes; None if the user's files do not show its signature."""
    function: Conf = conf.get(key) or {}
    if not inline.is_inline(function):
        return set()
    if (names := targets.parameters(function.get("_target_"), folder)) is None:
        return None
    required = targets.required_of_rule(function, folder, len(FUNCTIONS[key].positional))
    replacing_defaults = names - function.keys() - set(FUNCTIONS[key].if_required)
    if key == PERSONAL_MODEL:
        return {"node", *replacing_defaults.intersection(ARGUMENTS[key])}  # Its result always belongs to a node.
    if key == EVALUATE and may_fill_state(conf) and _step_takes_state(conf, folder):
        required = {*required, *replacing_defaults & {"state"}}
    known = FUNCTIONS[key].optional if key == EVALUATE else ARGUMENTS[key]
    return set(known) & (required | replacing_defaults if any(map(conf.get, EXCHANGING)) else required)


def may_fill_state(conf: Conf) -> bool:
    """Return True if `evaluate` gets the `state` of a step in place of `state=None`, as the spec scores each client."""
    is_federated = conf["algorithm"].get("_cohort_") and "concurrency" not in conf["algorithm"]
    scores_clients = conf["client_holdout"] or conf["client_test"] or client_mean(conf)
    needs_one_model = conf["eval_at_time"] or conf["eval_at_bytes"] or conf["save_model"] == "best"
    return bool(is_federated and scores_clients and not needs_one_model and not conf[PERSONAL_MODEL])


def _step_takes_state(conf: Conf, folder: Path) -> bool:
    steps = [conf[key]["_target_"] for key in STEPS if inline.is_inline(conf[key])]
    return any("state" in (targets.parameters(step, folder) or ()) for step in steps)


def read_takes(conf: Conf, folder: Path) -> Takes:
    """Return the arguments that the signatures in the user's files show."""
    return {key: named_arguments(conf, key, folder) or set() for key in ARGUMENTS}


def sends_own_weights(takes: Takes) -> bool:
    """Return True if `server_message` may give each client other weights."""
    return {"client", "send"} <= set(takes[SERVER_MESSAGE])


def scoring_reads(conf: Conf, takes: Takes) -> set[str]:
    """Return the arguments on which a score depends: those of the scoring functions, and of a step that scores."""
    steps = conf["fine_tune_steps"] or (conf["train_step"] and not conf["evaluate"])
    in_steps = {*takes["local_update"], *takes["train_step"]} & {"received"} if steps else set()
    return {*takes[EVALUATE], *takes[PERSONAL_MODEL], *in_steps}
