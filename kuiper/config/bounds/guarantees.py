"""Warnings about settings with which an algorithm runs, but for which its paper gives no guarantee."""

from __future__ import annotations

from collections.abc import Iterator

from kuiper import registry
from kuiper.registry import Conf


def warnings(conf: Conf) -> Iterator[str]:
    """Yield the warnings of ByzSGD, elastic gossip and q-FedAvg."""
    algorithm, nodes, servers = conf["algorithm"], conf["num_workers"], registry.servers(conf)
    if servers > 1:
        for name, count, f, plus in ("workers", nodes, conf["f"], 0), ("servers", servers, registry.f_servers(conf), 1):
            if f and count <= 3 * f + plus:
                yield (
                    f"{f} of {count} {name} may be Byzantine: "
                    f"the asynchronous guarantee needs more than {3 * f + plus} {name}"
                )
    for built_in in registry.table("algorithm").values():
        if built_in["_target_"] == algorithm["_target_"]:  # A user's group file may leave out parameters.
            algorithm = built_in | algorithm
    is_elastic = algorithm["_target_"] == "kuiper.algorithms.gossip.ElasticGossip"
    if is_elastic and not algorithm["scaled"] and algorithm["alpha"] * nodes >= 2 and nodes > 2:
        yield (
            f"algorithm.alpha is {algorithm['alpha']:g}, so models move apart in a step in which all {nodes} nodes "
            "pick the same peer; `scaled: true` always contracts"
        )
    if algorithm["_target_"] == "kuiper.algorithms.federated.QFedAvg" and algorithm["q"] > 1:
        yield f"algorithm.q is {algorithm['q']:g}, and qfedavg often diverges with q above 1"
