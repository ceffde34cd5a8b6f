"""Differences between the environments of runs that are compared."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kuiper.identity.environment import drift


def environment_notes(environments: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return a sentence where runs had other libraries, processors or devices, which may change their numbers.

    Args:
        environments: environment.json of each run; {} where it has none.
    """
    known = [one for one in environments if one.get("packages")]
    changed = dict.fromkeys(line for one in known[1:] for line in drift(known[0], one))
    devices = dict.fromkeys(str(one["device"]) for one in known if one.get("device"))
    if len(devices) > 1:
        changed[" and ".join(devices)] = None
    return [f"The runs had different environments: {', '.join(changed)}."] if changed else []
