"""The scope of the recorded privacy guarantee."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

EPSILON_COVERS = "model updates only; clients send their losses, sample counts and utilities without noise"


def epsilon_note(config: Mapping[str, Any]) -> str | None:
    """Return the sentence that a tracker shows beside epsilon, or None for a job without `local_dp`."""
    mechanism = config.get("conf", {}).get("local_dp") or {}
    return None if mechanism.get("_name_", "none") == "none" else f"train/epsilon covers {EPSILON_COVERS}."
