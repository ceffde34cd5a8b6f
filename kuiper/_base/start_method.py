"""The way in which `multiprocessing` starts the processes of the user's code, such as a DataLoader's workers."""

import multiprocessing.context
import sys
from typing import Any

CONTEXT: dict[str, Any] = vars(multiprocessing.context._default_context)
"""The default and the chosen start method. The public `set_start_method` would make the user's own call fail."""


def fork_by_default() -> None:
    """On Linux, replace Python's default, `forkserver`, with which each worker imports torch and pickles its data."""
    if sys.platform == "linux":
        CONTEXT["_default_context"] = multiprocessing.get_context("fork")
