"""Report data that a job uses in another way than the user probably means."""

import logging
from collections.abc import Mapping
from typing import Any

from kuiper.config.bounds.held_out import data_settings, leak_of_weights
from kuiper.data import Dataset
from kuiper.identity.configuration import differing
from kuiper.results.caveats import LEAKED
from kuiper.runtime.build.settings import Settings

log = logging.getLogger(__name__)


def report_data_use(settings: Settings, data: Dataset, digests: Mapping[str, str]) -> dict[str, str]:
    """Log the warnings on a job's data, and return its caveats by label."""
    leak = ""
    if origin := settings.config["job"].get("weights_origin"):
        if leak := _leak(settings, data, digests, origin):
            log.warning("%s", leak)
        if origin["personal"]:
            log.warning(
                "init_from: only the server's model of that run is loaded, so the personal layers or models of its "
                "clients start untrained; `kuiper fork` continues with them"
            )
    return {LEAKED: leak}


def _leak(settings: Settings, data: Dataset, digests: Mapping[str, str], origin: Mapping[str, Any]) -> str:
    conf = data_settings(settings.config)
    equal_sets = [name for name, digest in digests.items() if origin["digests"].get(name) == digest]
    if origin["leaked"] and equal_sets:
        return "the run of init_from has this caveat too; give all runs in the chain the same `data_seed` and split"
    changed = differing(origin, {"conf": conf})
    return leak_of_weights(origin["conf"], conf, changed, equal_sets, data.validation is not None)
