"""Checks of the graph of a gossip method: it connects the nodes, and has what the method and its rule need."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

from kuiper import registry
from kuiper.config.bounds.rows import byzantine_nodes, declared
from kuiper.errors import SpecError
from kuiper.spec.problems import Kind, Report

if TYPE_CHECKING:
    from kuiper.spec.job import Spec
    from kuiper.topology import Topology


def read_edges(group: dict[str, Any], folder: Path, report: Report) -> bool:
    """Put the edges of a graph's file into its configuration, so that no host needs the file; return if all is well.

    Args:
        folder: of the spec, where relative paths begin.
    """
    if group.get("path") is None or group.get("edges") or group["_target_"] != "kuiper.topology.known_graphs.file":
        return True
    from kuiper.files.user_paths import expanded
    from kuiper.topology.known_graphs import read

    try:
        group["edges"] = [list(edge) for edge in read(folder / expanded(group["path"]), group["directed"])]
    except SpecError as error:
        report("topology.path", error.message.removeprefix("topology: "), error.remedy)
        return False
    return True


def graph(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Check that the nodes are connected, and that the graph has what the algorithm needs."""
    from kuiper.topology.limits import check_size
    from kuiper.topology.needs import missing

    name, algorithm = conf["topology"]["_name_"], conf["algorithm"]
    try:
        made = built_in_topology(conf)
        if made is None:
            return
        if made.is_complete and (not algorithm.get("_draws_peers_") or algorithm.get("distance_penalty")):
            check_size(made.nodes, made.nodes * (made.nodes - 1))  # the job will build these edges
        message, remedy = missing(made, algorithm.get("_graph_") or (), algorithm["_name_"])
        if not message and registry.uses(algorithm, "aggregator"):
            _check_neighbours(conf, made, report)
    except SpecError as error:
        message, remedy = error.message.removeprefix("topology: "), error.remedy
    if message:
        report("topology", f"is {name}, and {message}", remedy)


def f_follows_graph(conf: dict[str, Any]) -> bool:
    """Return True if f is the most attackers beside an honest node. That depends on the seed, so it stays empty."""
    is_robust_gossip = all(registry.uses(conf["algorithm"], name) for name in ("topology", "aggregator"))
    is_open = conf["f"] is None and conf["num_byzantine"] > 0
    return is_robust_gossip and is_open and conf["topology"]["_target_"] != "kuiper.topology.graphs.complete"


def neighbourhood_f(conf: dict[str, Any]) -> int:
    """Return the f of a job's aggregator. For the user's own graph, which only the job builds, it is an upper bound."""
    if not f_follows_graph(conf) or (made := built_in_topology(conf)) is None:
        return declared(conf)
    return made.most_attackers(byzantine_nodes(conf))


def built_in_topology(conf: dict[str, Any]) -> Topology | None:
    """Return the graph; None of a function of the user's own, which is checked when the job is built."""
    group = conf["topology"]
    if group.get("_inline_") or not group["_target_"].startswith("kuiper."):
        return None
    from kuiper.topology import Topology

    return Topology(registry.function(group), conf["num_workers"], conf["seed"], group["weights"])


def _check_neighbours(conf: dict[str, Any], made: Topology, report: Report) -> None:
    """Check that the aggregator is defined for the smallest neighbourhood."""
    pres, rule, f = conf["pre_aggregator"], conf["aggregator"], neighbourhood_f(conf)
    rows = conf["num_workers"]
    if not made.is_complete:
        rows = 1 + min(int(made.exchange(step).degrees(rows)[0].min()) for step in made.steps_of_union())
    message, remedy = registry.refusal(pres, rule, rows, f)
    if not message:
        return
    most = registry.largest_f(f, lambda lower: registry.is_defined(pres, rule, rows, lower))
    if most is not None:
        remedy = f"choose a denser graph, or write `f: {most}` to tolerate only so many Byzantine neighbours"
    message = f"with {rows} rows in the smallest neighbourhood, the node's own among them, {message}"
    kind = None if most is None else Kind.BEYOND_BOUND
    report("topology", f"is {conf['topology']['_name_']}, and {message}", remedy, kind=kind)
