"""The model that a job saves, and the disk space that it needs."""

from collections.abc import Mapping
from typing import Any

from kuiper._base.byte_sizes import size_text


def kept_model(config: Mapping[str, Any]) -> str:
    """Return 'last', 'best' or 'none' for a resolved job. Jobs of a study save no model by default."""
    return config["conf"].get("save_model") or ("none" if config["job"].get("cell") else "last")


def space_warning(size: int, place: str, free: int) -> str:
    """Return a warning if a model of `size` bytes does not fit into the `free` bytes of a disk; else ""."""
    if size <= free:
        return ""
    return (
        f"saving the model needs {size_text(size)}, and {place} has only {size_text(free)} free; "
        "free space there before the job ends, or write `save_model: none`"
    )
