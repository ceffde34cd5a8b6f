"""Before 0.9.0, peers were validated on the whole validation set, and any function was accepted as an attack on labels.
In `augment`, `Normalize` changed only the training images, and a nested `RandomErasing` acted before normalization.

A run of such a release keeps these rules when it is replayed or forked. Like `tensor_rule`, they are not part of a
run's identity: `kuiper.results.corrections` finds the affected runs.
"""

from collections.abc import Mapping
from typing import Any

KEEPS_FROZEN = "keeps_frozen"


def has_earlier_rules(config: Mapping[str, Any]) -> bool:
    """Return True for a run from before 0.9.0, or a fork of one. Exactly these lack `job.keeps_frozen`."""
    return KEEPS_FROZEN not in config["job"]
