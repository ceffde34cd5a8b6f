"""The arguments of the user's functions that belong to a node or carry a message. Imports no torch."""

from collections.abc import Collection, Mapping
from pathlib import Path

from kuiper.boundary.functions import EVALUATE, EXCHANGING, FUNCTIONS, ON_NODES, PERSONAL_MODEL, SERVER_MESSAGE
from kuiper.config import inline, targets
from kuiper.registry import Conf

ARGUMENTS = {key: each.with_messages for key, each in ON_NODES.items() if each.with_messages}
"""The arguments that depend on the server's functions, by the key of the function that may take them."""
ARGUMENTS[SERVER_MESSAGE] = ("client", "send")
ARGUMENTS[PERSONAL_MODEL] = ON_NODES[PERSONAL_MODEL].offered
Takes = Mapping[str, Collection[str]]
"""Those of `ARGUMENTS` that the job's functions take."""


def named_arguments(conf: Conf, key: str, folder: Path) -> set[str] | None:
    """Return those of `ARGUMENTS` that a function takes; None if its signature is not known."""
    function: Conf = conf.get(key) or {}
    if not inline.is_inline(function):
        return set()
    if (names := targets.parameters(function.get("_target_"), folder)) is None:
        return None
    signature = FUNCTIONS[key]
    passed = len(signature.positional)
    offered = {*signature.offered, *(signature.with_messages if any(map(conf.get, EXCHANGING)) else ())}
    taken = (names - function.keys()) & offered
    taken |= targets.unset_parameters(function, folder, passed).intersection(signature.if_placeholder)
    taken |= targets.unset_parameters(function, folder, passed, required=True)
    if key == PERSONAL_MODEL:
        taken.add("node")  # Its result always belongs to a node.
    return taken.intersection(signature.optional if key == EVALUATE else ARGUMENTS[key])


def read_takes(conf: Conf, folder: Path) -> Takes:
    """Return the arguments that the signatures of the user's functions show."""
    return {key: named_arguments(conf, key, folder) or set() for key in ARGUMENTS}


def sends_own_weights(takes: Takes) -> bool:
    """Return True if `server_message` may give each client other weights."""
    return {"client", "send"} <= set(takes[SERVER_MESSAGE])


def scoring_reads(conf: Conf, takes: Takes) -> set[str]:
    """Return the arguments on which a score depends: those of the scoring functions, and of a step that scores."""
    steps = conf["fine_tune_steps"] or (conf["train_step"] and not conf["evaluate"])
    in_steps = {*takes["local_update"], *takes["train_step"]} & {"received"} if steps else set()
    return {*takes[EVALUATE], *takes[PERSONAL_MODEL], *in_steps}
