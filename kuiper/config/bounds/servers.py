"""Checks of a job's servers: how many are Byzantine, their attack, and the rule for models."""

from typing import Any

from kuiper import registry
from kuiper.config.bounds.attackers import check_node_list
from kuiper.spec.job import Spec
from kuiper.spec.problems import Report

ATTACKS = ("rows", "gather", "neighbours", "nothing_sent")
"""Values of `_acts_on_` of the attacks that servers can make."""


def counts(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that num_byzantine_servers and f_servers are less than num_servers."""
    servers = registry.servers(conf)
    for key in ("num_byzantine_servers", "f_servers"):
        if conf[key] and conf[key] >= servers:
            report(key, f"is {conf[key]}, and must be less than num_servers, {servers}", f"write at most {servers - 1}")


def byzantine(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the list of Byzantine servers."""
    nodes, n, count = conf["byzantine_servers"], conf["num_workers"], conf["num_byzantine_servers"]
    if nodes is None:
        return
    last = n + registry.servers(conf) - 1
    if outside := [node for node in nodes if not n <= node <= last]:
        report("byzantine_servers", f"names node {outside[0]}, and servers are nodes {n} to {last}", "name servers")
    check_node_list("byzantine_servers", nodes, count, report)


def attack(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the attack of servers has attackers, and is one on models."""
    attack = conf["server_attack"]
    kind = "none" if attack is None else registry.acts_on(attack)
    if kind == "none":
        return
    if not conf["num_byzantine_servers"]:
        report(
            "server_attack",
            f"is {attack['_name_']}, and num_byzantine_servers is 0: no server would attack",
            "write `num_byzantine_servers: 1` or more, or leave server_attack out",
        )
    if kind not in ATTACKS:
        report(
            "server_attack",
            f"is {attack['_name_']}, which acts on {kind}; servers send models only",
            f"choose an attack on {', '.join(ATTACKS)}",
        )


def rule(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check the bound of the rule for models: it gets those of n_ps - f_ps servers, or of all."""
    algorithm, servers, f = conf["algorithm"], registry.servers(conf), registry.f_servers(conf)
    if servers < 2 or f >= servers or not registry.uses(algorithm, "servers"):
        return
    own = algorithm.get("model_rule")
    chosen, pres = (conf["aggregator"], conf["pre_aggregator"]) if own is None else (own, [])
    rows = servers - f if algorithm.get("asynchronous") else servers
    message, remedy = registry.refusal(pres, chosen, rows, f)
    if message:
        least = registry.min_rows_of_chain(pres, chosen, f)
        enough = least + servers - rows
        report(
            "num_servers" if own is None else "algorithm.model_rule",
            f"is {servers if own is None else registry.names([own])}: of the models of {servers} servers {rows} are "
            f"gathered, and {message}",
            f"write `num_servers: {enough}` or more, or a model_rule that needs fewer" if rows < least else remedy,
        )
