"""Detectors for the runs before 0.13.0 in which a choice was not the method of its paper."""

from collections.abc import Iterator, Mapping
from typing import Any

from kuiper.results.corrections.detectors import NO, POSSIBLY, YES, Affected, yes_if
from kuiper.results.corrections.stored_run import StoredRun

_REGULAR = ("complete", "exponential", "matchings", "one_peer_exponential", "random_regular", "ring", "torus")


def two_means(run: StoredRun) -> Affected:
    return yes_if(run.mentions("kuiper.aggregation.clusters.signguard"))


def counted_lamb(run: StoredRun) -> Affected:
    target = "kuiper.aggregation.geometric_median.auto_gm"
    return yes_if(run.mentions(target) and any(each.get("lamb") is None for each in _choices(run.conf, target)))


def undamped_buffer(run: StoredRun) -> Affected:
    if not run.mentions("max_staleness") or run.conf.get("pre_aggregator"):
        return NO
    if run.choice("aggregator").get("_name_", "average") != "average":
        return NO
    if next(run.events("step"), None) and not any(any(step.get("staleness", ())) for step in run.events("step")):
        return NO
    # Its record may still be on its host, and a server_update may have replaced the step.
    return YES if next(run.events("step"), None) and not run.choice("server_update") else POSSIBLY


def capped_sizes(run: StoredRun) -> Affected:
    if not run.mentions("PowerOfChoice") or (run.choice("algorithm").get("local_epochs") or 0) >= 1:
        return NO
    return NO if run.choice("partition").get("_name_") == "iid" else POSSIBLY


def unweighted_dissensus(run: StoredRun) -> Affected:
    if not run.mentions("topology") or not run.choice("attack").get("_target_", "").endswith((".dissensus", ".cut")):
        return NO
    graph = run.choice("topology")
    is_even = not graph or graph.get("_name_") in _REGULAR or graph.get("weights") == "uniform"
    if aggregator := run.choice("aggregator").get("_target_"):
        mixes_by_weights = aggregator.startswith("kuiper.aggregation.neighbours.")
    else:
        mixes_by_weights = not {"mean", "mean_on_average"}.isdisjoint(run.choice("algorithm").get("_graph_", ()))
    return POSSIBLY if mixes_by_weights and not is_even else NO


def _choices(value: Any, target: str) -> Iterator[Mapping[str, Any]]:
    """Yield the choices with a target, also those that are a parameter of another."""
    if isinstance(value, Mapping):
        if value.get("_target_") == target:
            yield value
        for each in value.values():
            yield from _choices(each, target)
