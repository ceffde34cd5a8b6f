"""Kinds of targets that a dataset can have, told from the tensor."""

from __future__ import annotations

from typing import Any

from torch import Tensor

KINDS = {
    "classes": "one class number for each sample, int64 (N,)",
    "tokens": "one token for each position of the input, int64 (N, length)",
    "numbers": "a row of numbers for each sample, float32 (N, k)",
    "nested": "a tuple or dict of tensors for each sample",
}

UNITS = {"classes": "classes", "tokens": "tokens", "numbers": "outputs", "nested": "outputs"}
"""Words for what `Dataset.classes` counts."""


def kind_of(targets: Any) -> str:
    """Return the kind of targets (N, ...), a name of `KINDS`."""
    if not isinstance(targets, Tensor):
        return "nested"
    if targets.is_floating_point():
        return "numbers"
    return "classes" if targets.ndim == 1 else "tokens"
