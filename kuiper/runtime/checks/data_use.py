"""Report data that a job uses in another way than the user probably means."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from kuiper import registry
from kuiper.config.bounds.held_out import data_settings, leak_of_weights
from kuiper.data import Dataset
from kuiper.identity.configuration import differing
from kuiper.results.caveats import CLIENTS_MIXED, LEAKED
from kuiper.runtime.build.settings import Settings

log = logging.getLogger(__name__)


def report_data_use(settings: Settings, data: Dataset, digests: Mapping[str, str]) -> dict[str, str]:
    """Log the warnings on a job's data, and return its caveats by label."""
    mixed, leak = _mixed_clients(settings, data), ""
    if mixed and not settings.conf["dataset"]["_target_"].startswith("kuiper.data.table."):  # `check` warns of these
        log.warning("partition: %s", mixed)
    if origin := settings.config["job"].get("weights_origin"):
        if leak := _leak(settings, data, digests, origin):
            log.warning("%s", leak)
        if origin["personal"]:
            log.warning(
                "init_from: only the server's model of that run is loaded, so the personal layers or models of its "
                "clients start untrained; `kuiper fork` continues with them"
            )
    return {CLIENTS_MIXED: mixed, LEAKED: leak}


def _mixed_clients(settings: Settings, data: Dataset) -> str:
    conf, partition = settings.conf, settings.conf["partition"]
    is_default = settings.config["job"].get("default_partition")
    if data.train_clients is None or partition.get("_by_client_") or not is_default:
        return ""
    # Built-in datasets such as shakespeare also serve data-parallel training, which has no clients.
    is_corpus = conf["dataset"]["_target_"].startswith("kuiper.data.datasets.") and not registry.is_federated(conf)
    if is_corpus or settings.n == 1 or (count := len(data.train_clients.unique())) == 1:
        return ""
    return (
        f"the dataset has {count} clients, and the default partition mixes their samples; write `partition: natural` "
        f"to give each node one client, or `partition: {partition['_name_']}` to mix them on purpose"
    )


def _leak(settings: Settings, data: Dataset, digests: Mapping[str, str], origin: Mapping[str, Any]) -> str:
    conf = data_settings(settings.config)
    equal_sets = [name for name, digest in digests.items() if origin["digests"].get(name) == digest]
    if origin["leaked"] and equal_sets:
        return "the run of init_from has this caveat too; give all runs in the chain the same `data_seed` and split"
    changed = differing(origin, {"conf": conf})
    return leak_of_weights(origin["conf"], conf, changed, equal_sets, data.validation is not None)
