"""The rows that a rule gets at a step, and f among them."""

from dataclasses import dataclass
from typing import Any

from kuiper import registry


def declared(conf: dict[str, Any]) -> int:
    """Return f, the Byzantine nodes that the rule tolerates. The default also covers a round's forced attackers."""
    if conf["f"] is not None:
        return conf["f"]
    algorithm, attack, rule = (conf.get(key) or {} for key in ("algorithm", "attack", "aggregator"))
    forced, cohort = attack.get("forced"), algorithm.get("clients_per_round")
    is_defended = rule.get("_name_") != "average" or conf["pre_aggregator"]
    if is_defended and isinstance(forced, int) and isinstance(cohort, int) and 0 < forced <= cohort:
        return max(conf["num_byzantine"], (forced - 1) * conf["num_workers"] // cohort + 1)
    return conf["num_byzantine"]


def byzantine_nodes(conf: dict[str, Any]) -> list[int]:
    """Return the ids of the Byzantine workers: those listed, or those that the seed draws."""
    from kuiper import random

    if conf["byzantine"] is not None:
        return list(conf["byzantine"])
    return list(random.chosen(conf["seed"], "byzantine", conf["num_workers"], conf["num_byzantine"]))


def expected(conf: dict[str, Any], f: int, rows: int) -> int:
    """Return f for the rows that arrive; for a round's clients, their share of it."""
    return registry.cohort_f(f, conf["num_workers"], rows) if conf["algorithm"].get("_cohort_") else f


@dataclass(frozen=True)
class Arrival:
    """Rows that a rule gets at a step, the reason for their number, and the key that changes it."""

    rows: int
    why: str
    key: str


def arrival(conf: dict[str, Any]) -> Arrival:
    """Return the number of rows that the rule gets: the quorum, the round's clients, or all but silent nodes."""
    n, f, quorum, algorithm = conf["num_workers"], declared(conf), conf["quorum"], conf["algorithm"]
    if cohort := algorithm.get("_cohort_"):
        return Arrival(min(algorithm[cohort], n), f"{cohort} {algorithm[cohort]}", f"algorithm.{cohort}")
    if grows_with_less_f(conf):
        why = "quorum n-f" if quorum else "asynchronous: n - f"
        return Arrival(n - f, f"{why}, {n} - {f}", "num_workers")
    if quorum is not None:
        return Arrival(quorum, f"quorum {quorum}", "quorum")
    silent = silent_nodes(conf)
    reason = f"num_workers {n} less {silent} silent" if silent else f"num_workers {n}"
    return Arrival(n - silent, reason, "num_workers")


def grows_with_less_f(conf: dict[str, Any]) -> bool:
    """Return True if n - f rows are waited for."""
    return conf["quorum"] == "n-f" or (conf["quorum"] is None and bool(conf["algorithm"].get("asynchronous")))


def silent_nodes(conf: dict[str, Any]) -> int:
    """Return the number of nodes that send nothing."""
    return conf["num_byzantine"] if conf["attack"].get("_acts_on_") == "nothing_sent" else 0
