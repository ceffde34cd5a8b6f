"""The settings that decide the attackers' share of a step's messages: selection and timing."""

from collections.abc import Mapping
from math import ceil, comb
from typing import Any

from kuiper import registry
from kuiper.config.bounds import privacy
from kuiper.config.bounds.rows import arrival


def default_selector(conf: Mapping[str, Any]) -> str:
    """Return `stratified` for a job with attackers, unless another setting decides how many of them a round has."""
    is_forced = "selection" in registry.also_acts_on(conf.get("attack") or {}).values()
    is_decided = is_forced or privacy.mechanism(conf) or conf.get("server_select")
    return "stratified" if conf.get("num_byzantine") and not is_decided else "random"


def drawn_attackers(conf: Mapping[str, Any], asked: int) -> dict[int, float]:
    """Return the probability of each number of attackers among the nodes that a step asks."""
    n, count = conf["num_workers"], conf["num_byzantine"]
    if conf.get("selector", {}).get("_name_") == "stratified":
        whole, rest = divmod(asked * count, n)
        return {whole: 1 - rest / n, whole + 1: rest / n}
    possible = range(max(0, asked - (n - count)), min(asked, count) + 1)
    return {drawn: comb(count, drawn) * comb(n - count, asked - drawn) / comb(n, asked) for drawn in possible}


def depends_on_timing(config: Mapping[str, Any]) -> bool:
    """Return True if `byzantine_timing` decides which messages of a job count."""
    conf = config["conf"]
    if not (_sends(conf) and _is_simulated(config)) or "concurrency" in conf["algorithm"]:
        return False
    has_race = conf["deadline"] is not None or _asked(conf) > arrival(conf).rows
    return has_race and not registry.uses(conf["algorithm"], "topology")


def _sends(conf: Mapping[str, Any]) -> bool:
    return bool(conf["num_byzantine"]) and registry.acts_on(conf["attack"]) not in ("none", "nothing_sent")


def _is_simulated(config: Mapping[str, Any]) -> bool:
    """Return True if the device profiles decide which messages arrive first."""
    return bool(config["job"]["mode"] == "simulate" or config["conf"]["clock"] == "virtual")


def _asked(conf: dict[str, Any]) -> int:
    """Return the number of nodes whose messages compete in a step."""
    algorithm, n = conf["algorithm"], conf["num_workers"]
    if not algorithm.get("_cohort_"):
        return int(n)
    return int(min(n, ceil(round(arrival(conf).rows * registry.overcommit(conf), 9))))
