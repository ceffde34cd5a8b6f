"""The attackers' expected share of the accepted messages, where it is not their share of the nodes."""

from __future__ import annotations

from collections.abc import Mapping
from math import ceil, comb
from typing import Any, NamedTuple

from kuiper import registry
from kuiper.config.bounds import privacy
from kuiper.config.bounds.rows import arrival

_NEGLIGIBLE = 0.0005
"""A difference of shares that a percentage with one decimal does not show."""


class Share(NamedTuple):
    """An expected share and its cause."""

    value: float
    cause: str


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


def share_text(config: Mapping[str, Any]) -> str:
    """Return the expected share and the settings that may shift it; '' if it is the attackers' share of the nodes."""
    conf = config["conf"]
    if not _sends(conf):
        return ""
    algorithm, parts = conf["algorithm"], []
    if share := _expected(config):
        parts.append(f"attackers supply {share.value:.1%} of the accepted messages: {share.cause}")
    selector = conf.get("selector", {}).get("_name_", "random")
    equal_devices = _is_simulated(config) and conf.get("devices", {}).get("_name_", "uniform") == "uniform"
    is_race = _asked(conf) > arrival(conf).rows or "concurrency" in algorithm
    shifting = {
        f"selector {selector}": selector not in ("random", "round_robin", "stratified"),
        "the deadline": conf["deadline"] is not None,
        "the nodes' speeds": is_race and not (equal_devices or _arrive_first(config)),
    }
    if causes := [cause for cause, applies in shifting.items() if applies]:
        parts.append(f"{' and '.join(causes)} can shift the attackers' share, which the run measures")
    return "; ".join(parts)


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


def _arrive_first(config: Mapping[str, Any]) -> bool:
    conf = config["conf"]
    timing = conf["byzantine_timing"] or registry.default_timing(registry.acts_on(conf["attack"]))
    return timing == "first" and _is_simulated(config) and "concurrency" not in conf["algorithm"]


def _asked(conf: dict[str, Any]) -> int:
    """Return the number of nodes whose messages compete in a step."""
    algorithm, n = conf["algorithm"], conf["num_workers"]
    if not algorithm.get("_cohort_"):
        return int(n)
    return int(min(n, ceil(round(arrival(conf).rows * registry.overcommit(conf), 9))))


def _expected(config: Mapping[str, Any]) -> Share | None:
    """Return the share with random selection and no deadline; None if it is the attackers' share of the nodes."""
    conf = config["conf"]
    n, count, accepted, asked = conf["num_workers"], conf["num_byzantine"], arrival(conf).rows, _asked(conf)
    if "selection" in registry.also_acts_on(conf["attack"]).values():
        forced = conf["attack"]["forced"]
        among = accepted if _arrive_first(config) else asked
        share = Share(forced / among, f"attack.forced selects {forced} in each attacked round")
    elif asked > accepted and _arrive_first(config):
        mean = sum(min(drawn, accepted) * chance for drawn, chance in drawn_attackers(conf, asked).items())
        name = "overcommit" if conf["algorithm"].get("_cohort_") else "asynchronous" if conf["quorum"] is None else ""
        setting = f"algorithm.{name}" if name else "quorum"
        share = Share(mean / accepted, f"theirs arrive first, and {setting} accepts {accepted} of {asked}")
    else:
        return None
    return share if abs(share.value - count / n) > _NEGLIGIBLE else None
