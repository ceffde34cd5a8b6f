"""Find the targets that the user's loss leaves out."""

from __future__ import annotations

from contextlib import suppress
from copy import deepcopy
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_map

from kuiper.boundary.seeding import seeded


class IgnoredTargets(TorchFunctionMode):
    """Collects the `ignore_index` of the cross entropies that are computed, also of those inside the model."""

    def __init__(self, found: set[int]) -> None:
        super().__init__()
        self._found = found

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function in (functional.cross_entropy, functional.nll_loss):
            self._found.add(kwargs["ignore_index"])
        return function(*args, **(kwargs or {}))


def masks_positions(loss: Any, index: int, outputs: Any, logits: Tensor, targets: Tensor) -> bool:
    """Return True if a loss does not depend on the logits at positions whose target is `index`."""
    if not 0 <= index < (classes := logits.shape[1]):
        return True
    masks = (torch.arange(targets.numel()) % classes).view(targets.shape).to(targets)

    def loss_with(value: float) -> Any:
        probe = torch.full_like(logits, 0.5)
        probe[:, index - 1][masks == index] = value  # The loss may skip the channel `index` itself.
        with seeded(0), torch.no_grad():  # Call a copy, because the loss may keep statistics of its inputs.
            return deepcopy(loss)(tree_map(lambda each: probe if each is logits else each, outputs), masks.clone())

    with suppress(Exception):  # A loss need not support copying or synthetic inputs.
        return bool(loss_with(0.01) == loss_with(0.99))
    return False
