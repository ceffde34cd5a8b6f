"""Find the targets that the user's loss leaves out."""

from __future__ import annotations

from typing import Any

from torch.nn import functional
from torch.overrides import TorchFunctionMode


class IgnoredTargets(TorchFunctionMode):
    """Collects the `ignore_index` of the cross entropies that are computed, also of those inside the model."""

    def __init__(self, found: set[int]) -> None:
        super().__init__()
        self._found = found

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function in (functional.cross_entropy, functional.nll_loss):
            self._found.add(kwargs["ignore_index"])
        return function(*args, **(kwargs or {}))
