"""Recognize the exceptions that a device or a lack of memory causes. Another host may not raise them."""

from __future__ import annotations

import sys

from kuiper.errors import Cause


def hardware_cause(error: BaseException | None) -> Cause | None:
    """Return DEVICE or MEMORY from the type of an exception or of its direct cause; None for any other exception."""
    torch = sys.modules.get("torch")  # The process may have failed before or while importing it.
    for each in (error, error.__cause__) if error else ():
        if isinstance(each, (MemoryError, getattr(torch, "OutOfMemoryError", ()))):
            return Cause.MEMORY
        if isinstance(each, getattr(torch, "AcceleratorError", ())):  # Older versions raise a plain RuntimeError.
            return Cause.DEVICE
    return None
