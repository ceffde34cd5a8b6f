"""Version numbers. This needs only the standard library, like the script that installs PyTorch."""

import re
from functools import cache


@cache  # Each correction is compared with each run.
def release(version: str) -> tuple[int, ...]:
    """Return the first three numbers of a version, so that 0.10.0 compares as newer than 0.9.0."""
    return tuple(map(int, re.findall(r"\d+", version)[:3]))
