"""The marker of the rules that a run trains and is scored under.

`job.rules` in config.yaml names the newest release whose corrections the run has. It is not part of a run's identity.
"""

from collections.abc import Container, Mapping
from typing import Any

from kuiper._base.versions import release

RULES = "rules"
KEEPS_FROZEN = "keeps_frozen"
"""An entry of the `job` section; see `tensor_rule`."""

Release = tuple[int, ...]
FROZEN_TENSORS, PRIVATE_HEAD, PRIVATE_STATISTICS = (0, 9, 0), (0, 9, 0), (0, 10, 0)
"""The releases that changed the layout of checkpoints. Forks and replays of earlier runs keep the earlier layout.

Before, nodes could send frozen tensors, `fedper` took the layer that was called last for the head, and it averaged
the BatchNorm statistics of private layers.
"""


def version_text(numbers: Release) -> str:
    return ".".join(map(str, numbers))


def rules_of(config: Mapping[str, Any]) -> Release:
    """Return the marker of a resolved configuration. For a run without one, return the newest that it can have."""
    job = config.get("job", {})
    return release(job[RULES]) if RULES in job else derived_rules(job)


def derived_rules(entries: Container[str]) -> Release:
    """Return the newest rules of a run without the marker, from the names in its `job` section.

    Release 0.9.0 wrote `keeps_frozen` for every run, except for forks that kept the rules of an older parent.
    """
    return (0, 9, 0) if KEEPS_FROZEN in entries else (0, 8, 0)
