"""Whether a job has to defend itself. Imports no torch."""

from collections.abc import Mapping
from typing import Any


def expects_attackers(conf: Mapping[str, Any]) -> bool:
    """Return True if a job has Byzantine workers or servers, or declares some."""
    return any(conf.get(key) for key in ("num_byzantine", "f", "num_byzantine_servers", "f_servers"))
