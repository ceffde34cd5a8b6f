"""Batches in the form that the user's own functions get."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def whole_batch(inputs: Any, targets: Any) -> Any:
    """Join the inputs and targets of a batch into what a DataLoader would yield."""
    if isinstance(inputs, Mapping):
        return {**inputs, "labels": targets}
    return (*inputs, targets) if isinstance(inputs, tuple) else (inputs, targets)
