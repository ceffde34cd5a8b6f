"""Checks of jobs whose clients load their own data."""

from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.config.sizes import Report, has_client_datasets
from kuiper.spec.job import Spec

_NEEDS_CENTRAL_DATA = "which needs a central training set, and with client_dataset there is none"


def central_data(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Refuse the settings that need all training samples, or the server's test set, in one process."""
    if conf["client_dataset"] is None:
        return
    if not has_client_datasets(conf):
        report("client_dataset", "names no _target_", "write `client_dataset: {_target_: mine.load_client}`")
    for key, needs_it, remedy in (
        ("validation", conf["validation"], "write `client_holdout: 0.2` to score clients on held-out samples"),
        ("client_test", conf["client_test"], "leave it out, and return (train, test) for each client"),
        ("byzantine_data", conf["byzantine_data"] == "all", "leave it out: an attacker trains on its own data"),
        ("partition_among", conf["partition_among"] == "honest", "leave it out: clients' data is not partitioned"),
        ("buffers", conf["buffers"] == "reestimate", "leave it out for `buffers: aggregate`"),
    ):
        if needs_it:
            report(key, f"is {conf[key]}, {_NEEDS_CENTRAL_DATA}", remedy)
    partition = conf["partition"]
    if (partition["_name_"], partition.get("min_samples"), partition.get("max_samples")) != ("natural", 1, None):
        report("partition", "is set, and the data of client_dataset is never partitioned", "leave it out")
    if conf["allow_different_data"]:
        report("allow_different_data", "is true, and client_dataset gives each client its own data", "leave it out")
    if "client_models" in conf["scores"]:
        message = "has client_models, and with client_dataset clients do not have the server's test set"
        report("scores", message, "leave it out: each client's model is scored on its own test set")


def root_data(conf: dict[str, Any], spec: Spec, simulate: bool, report: Report) -> None:
    """Refuse an aggregator for which the server trains on a part of the training set."""
    if conf["client_dataset"] and "root" in registry.context(conf["pre_aggregator"], conf["aggregator"]):
        name = registry.names([*conf["pre_aggregator"], conf["aggregator"]])
        report("aggregator", f"is {name}, {_NEEDS_CENTRAL_DATA}", "choose an aggregator without root data")


def warnings(conf: Mapping[str, Any]) -> list[str]:
    """Warn that `allow_different_data` still partitions the data of each process."""
    if not conf.get("allow_different_data") or conf["num_workers"] == 1:
        return []
    return [
        f"allow_different_data: each process partitions its own dataset among all {conf['num_workers']} nodes, and "
        "trains only on the shards of the nodes that it hosts; use `client_dataset` to train on all of a client's data"
    ]
