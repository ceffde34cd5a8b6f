"""The quantity that an attack acts on. An attack on messages changes whatever the algorithm's nodes send."""

from collections.abc import Mapping
from typing import Any

from kuiper import registry


def message(algorithm: registry.Conf) -> str:
    """Return what a worker or peer sends; '' if attacks cannot change it, and 'message' if it is not known."""
    built_in = (one for one in registry.table("algorithm").values() if one["_target_"] == algorithm["_target_"])
    declared = next(built_in, {})
    if declared.get("_message_") == "nothing" or "rows" not in algorithm.get("_attacks_", ()):
        return ""
    default = "whole model" if algorithm.get("_sends_models_") else "model update" if declared else "message"
    return str(declared.get("_message_", default))


def target(conf: Mapping[str, Any]) -> str:
    """Return a phrase that says what the workers' attack changes in a job; '' if it changes nothing."""
    kind, sent = registry.acts_on(conf["attack"]), message(conf["algorithm"])
    if kind in ("labels", "inputs", "samples"):
        return f"changes the attacker's training {kind}"
    if kind in ("none", "nothing_sent") or not sent:
        return ""
    if kind == "batches":
        return f"replaces the attacker's {sent}, using its own batches"
    momentum = conf.get("worker_momentum") or {"_name_": "none"}
    has_momentum = momentum["_name_"] != "none" and (momentum.get("beta") != 0 or "honest_only" not in momentum)
    if has_momentum and not (kind == "rows" and momentum.get("honest_only")):
        sent = "momentum vector"
    return f"acts on the attacker's {sent}" if kind == "rows" else f"replaces the attacker's {sent}, using honest ones"


def server_target(attack: registry.Conf) -> str:
    """Return the same phrase for the attack of Byzantine servers."""
    if registry.acts_on(attack) in ("none", "nothing_sent"):
        return ""
    is_flip = attack.get("_target_") == "kuiper.attacks.own.sign_flip"
    return "reverses the server's last model update" if is_flip else "acts on the server's whole model"
