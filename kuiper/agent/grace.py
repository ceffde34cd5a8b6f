"""The grace period of a process. Writes that make progress may outlast the default one, but not one that was given."""

from __future__ import annotations

import glob
import os
import time
from contextlib import suppress

from . import timeouts
from .files import read

STOPPING = ".stopping.tmp"
"""A stopping process touches this file between its own writes, and while it waits for those of the others."""
_UNFINISHED = (
    STOPPING, "checkpoint/.*.tmp", ".checkpoint*.tmp", ".training_perf.*.tmp", ".model.json.*.tmp",
    ".*.safetensors.*.tmp", ".tmp??????", ".pretrained-*/*", ".pretrained-*/.*", ".pretrained-*",
)  # fmt: skip
"""The temporary files of a process. `.tmp??????` is that of the safetensors library."""


class DefaultGrace(float):
    """The seconds of a stop for which the user has given no grace period of its own."""


def grace_word(grace: float) -> str:
    """Return the argument GRACE of the agent's `stop`. A plus sign marks a `DefaultGrace`."""
    return ("%+g" if isinstance(grace, DefaultGrace) else "%g") % grace


def grace_of(folder: str) -> tuple[float, bool]:
    """Return the grace period of a process, and True if it is firm because the spec or `stop` has given it."""
    order, request = read(folder, "agent.json") or {}, read(folder, "stop") or {}
    is_default = order.get("default_grace") and request.get("default_grace", "grace" not in request)
    return request.get("grace", order.get("grace", 30.0)), not is_default


def _unfinished(folder: str) -> list[str]:
    return [path for pattern in _UNFINISHED for path in glob.glob(os.path.join(glob.escape(folder), pattern))]


def is_still_saving(folder: str) -> bool:
    """Return True if a process may outlast its grace period for now."""
    for path in () if grace_of(folder)[1] else _unfinished(folder):
        with suppress(OSError):  # It was completed meanwhile.
            if abs(time.time() - os.path.getmtime(path)) < timeouts.STALLED_WRITE:
                return True
    return False


def remove_unfinished(folder: str) -> None:
    """Remove the temporary files of a process that has ended."""
    for path in _unfinished(folder):
        with suppress(OSError):
            (os.rmdir if os.path.isdir(path) else os.unlink)(path)
