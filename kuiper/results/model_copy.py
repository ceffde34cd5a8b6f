"""Records are fetched from hosts without the model, so they can be newer than its copy."""

import json
from pathlib import Path


def replaced_at(folder: Path) -> int | None:
    """Return the step of the model with which a process has ended, if this copy of its folder has another model."""
    try:
        here = json.loads((folder / "model.json").read_bytes())
        ended = json.loads((folder / "exit.json").read_bytes())
        newest: int = ended["model_step"]
        is_same = ended.get("model_identity") in (None, here.get("checksum"), here.get("scores"))
        return newest if newest > here["step"] or not is_same else None
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        return None
