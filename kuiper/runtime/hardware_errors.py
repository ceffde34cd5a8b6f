"""Recognize the exceptions that a device or a lack of memory causes. Another host may not raise them."""

import errno
import sys
import traceback

from kuiper.errors import Cause

DEVICE_SIDE_ASSERT = 710
"""CUDA's code for a failed assertion in a kernel. The input is at fault, such as a label that is out of range."""
_REFUSING = 2  # PyTorch's mode under `deterministic: true`


def hardware_cause(error: BaseException | None) -> Cause | None:
    """Return DEVICE or MEMORY from the type of an exception or of its direct cause; None for any other exception."""
    torch = sys.modules.get("torch")  # The process may have failed before or while importing it.
    for each in (error, error.__cause__) if error else ():
        if isinstance(each, (MemoryError, getattr(torch, "OutOfMemoryError", ()))):
            return Cause.MEMORY
        if isinstance(each, getattr(torch, "AcceleratorError", ())):  # Older versions raise a plain RuntimeError.
            is_the_codes = getattr(each, "error_code", None) == DEVICE_SIDE_ASSERT or _is_from_loader_worker(each)
            return None if is_the_codes else Cause.DEVICE
    return None


def kernel_remedy(error: BaseException | None, otherwise: str) -> str:
    """Return the remedy for an exception that a GPU's kernel may have caused."""
    if getattr(error, "error_code", None) == DEVICE_SIDE_ASSERT:
        return (
            "a label or an index is probably out of range; with `device: cpu`, the error names the value and the line"
        )
    torch = sys.modules.get("torch")
    if type(error) is RuntimeError and torch and torch.get_deterministic_debug_mode() == _REFUSING:
        return f"if an operator has no deterministic kernel, write `deterministic: false`; otherwise, {otherwise}"
    return otherwise


def _is_from_loader_worker(error: BaseException | None) -> bool:
    """Return True if a DataLoader has raised the error of a worker again. A forked worker can use no GPU."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__ if error else None)]
    return [frame.f_globals.get("__name__") for frame in frames[-2:]] == ["torch.utils.data.dataloader", "torch._utils"]


def is_disk_full(error: BaseException | None) -> bool:
    """Return True for the error of a write to a full disk, or beyond a quota."""
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
