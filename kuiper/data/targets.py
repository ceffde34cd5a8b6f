"""Kinds of targets that a dataset can have, told from the tensor."""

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


def are_soft_labels(targets: Any) -> bool:
    """Return True if targets (N, classes) are probabilities of classes, as MixUp and label smoothing make them."""
    if kind_of(targets) != "numbers" or targets.ndim != 2 or targets.shape[1] < 2:
        return False
    return bool((targets >= 0).all() and ((targets.sum(1) - 1).abs() < 1e-2).all())


def has_integer_rows(targets: Any) -> bool:
    """Return True for integers or booleans (N, k), which are tokens unless the task says that they are tags."""
    return kind_of(targets) == "tokens" and targets.ndim == 2


def is_label_column(targets: Any) -> bool:
    """Return True for integers (N, 1), such as the labels of MedMNIST."""
    return kind_of(targets) == "tokens" and targets.shape[1:] == (1,)


def flat_labels(targets: Tensor) -> Tensor:
    """Return a column of class numbers as (N,), and other targets as they are."""
    return targets[:, 0] if is_label_column(targets) else targets


def class_of(targets: Tensor) -> Tensor:
    """Return the most likely class (N,) of class numbers, soft labels (N, classes), or binary floats (N,) or (N, 1)."""
    if not targets.is_floating_point():
        return targets.reshape(-1)
    return (targets.reshape(-1) > 0.5).long() if targets.numel() == len(targets) else targets.argmax(1)
