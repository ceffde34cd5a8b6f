"""Find out whether the attacks of a run have acted."""

from collections.abc import Mapping
from typing import Any

from kuiper._base.roles import SERVER, WORKER
from kuiper.algorithms.base import Algorithm
from kuiper.attacks.adversary import Adversary
from kuiper.attacks.poisoning import window
from kuiper.record import Recorder

_KEYS = {WORKER: "attack", SERVER: "server_attack"}


def watch_attacks(conf: Mapping[str, Any], adversary: Adversary, algorithm: Algorithm, recorder: Recorder) -> None:
    """Set up the counts of altered messages."""
    if (poisoning := algorithm.job.learner.batches.poisoning) is not None:
        steps = window(poisoning.steps.start) if algorithm.keeps_poison else poisoning.steps
        adversary.window = steps if poisoning.fraction else range(0)  # 0 only measures the success rate
    for role, key in _KEYS.items():
        if (attacking := adversary.of(role)).alters_messages:
            attacking.has_changed = None  # trial calls do not count
            recorder._attack_totals.attacks[role] = conf[key]["_name_"]
            recorder._attack_totals.nominal[role] = len(attacking.byzantine) / attacking.nodes
    recorder._attack_totals.has_f = adversary.rule is not None


def attack_without_effect(conf: dict[str, Any], adversary: Adversary, where: str) -> str:
    """Return the reason why an attack that was applied has had no effect; '' if there is none.

    Args:
        where: appended to a finding that holds only for this process.
    """
    for role, key in _KEYS.items():
        if adversary.of(role).has_changed is False:
            return f"{key} {conf[key]['_name_']} returned all its inputs unchanged{where}"
    return ""
