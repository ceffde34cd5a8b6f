"""Records are fetched from hosts without the model, so they can be newer than its copy."""

from __future__ import annotations

import json
from pathlib import Path


def replaced_at(folder: Path) -> int | None:
    """Return the step of the model with which a process has ended, if the model in this copy of its folder is older."""
    try:
        here = json.loads((folder / "model.json").read_bytes())["step"]
        newest: int = json.loads((folder / "exit.json").read_bytes())["model_step"]
        return newest if newest > here else None
    except (OSError, ValueError, KeyError, TypeError):
        return None
