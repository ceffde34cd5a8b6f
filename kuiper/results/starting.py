"""starting.json: the activity of a process that has not begun to train, for `status`."""

import json
import time
from contextlib import suppress
from pathlib import Path

WAITING = "waiting"
"""The first word of the activity of a process that is ready."""
TRYING = "building the model and making trial calls"
"""The first words of the activity of a process that tries the user's training function."""


def announce(folder: Path, doing: str | None) -> None:
    """Write what the process of a folder is doing; None once it has started."""
    path = folder / "starting.json"
    with suppress(OSError):  # a full disk is reported with a file that matters
        if doing is None:
            path.unlink()
        else:
            path.write_text(json.dumps({"doing": doing, "time": time.time()}))
