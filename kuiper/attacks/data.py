"""Honest computation on false data."""

import numpy as np
import torch
from torch import Tensor


def label_flip(labels: Tensor, classes: int) -> Tensor:
    """Label y becomes classes - 1 - y; any shape, integer dtype; the input is not changed."""
    return classes - 1 - labels


def label_permutation(labels: Tensor, classes: int, *, generator: np.random.Generator | None = None) -> Tensor:
    """Label y becomes p(y), p a random permutation that leaves no label as it is: classes in a circle, each its next.

    Oort's and FedScale's malicious clients shuffle the labels; theirs may keep some, and of two classes both.

    Args:
        labels: any shape, integer dtype; not changed.
        classes: their number.
        generator: of the permutation; None for one that is always the same.
    """
    order = (generator or np.random.default_rng(0)).permutation(classes)
    permuted = np.empty(classes, np.int64)
    permuted[order] = np.roll(order, -1)
    return torch.from_numpy(permuted).to(labels)[labels.long()]


def corrupt_inputs(inputs_kb: Tensor, *, scale: float = -1e12, generator: np.random.Generator | None = None) -> Tensor:
    """Inputs times `scale`, in an order of their own: labels stay (AggregaThor's corrupted data).

    Args:
        inputs_kb: (k, b, ...), b samples of each of k nodes; not changed.
        generator: of the order; None for one that is always the same.
    """
    draws = generator or np.random.default_rng(0)
    orders = torch.from_numpy(np.stack([draws.permutation(inputs_kb.shape[1]) for _ in inputs_kb]))
    return torch.stack([x[order.to(x.device)] for x, order in zip(inputs_kb, orders, strict=True)]) * scale
