"""The marker of the rules that a run trains and is scored under.

`job.rules` in config.yaml names the newest release whose corrections the run has. It is not part of a run's identity.
"""

import re
from collections.abc import Container, Mapping
from functools import cache
from typing import Any

RULES = "rules"
KEEPS_FROZEN = "keeps_frozen"
"""An entry of the `job` section; see `tensor_rule`."""

Release = tuple[int, ...]


@cache  # Each row of the table is compared with each run.
def release(version: str) -> Release:
    """Return the numbers of a version, so that 0.10.0 compares as newer than 0.9.0."""
    return tuple(map(int, re.findall(r"\d+", version)[:3]))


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
