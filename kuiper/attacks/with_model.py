"""Calls of a user's attack that takes `model`. All its vectors have the order of `parameters_to_vector`."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from kuiper.aggregation.layers import Layout
from kuiper.errors import SpecError


def call_with_model(
    attack: Callable[..., Any], layout: Layout, model: Tensor | None, rows: Tensor, /, *args: Any, **given: Any
) -> Any:
    """Call an attack on reordered copies of a model (d,) and of updates (k, d), and convert its result back."""
    if model is None or model.shape != rows.shape[1:]:
        raise SpecError("it takes `model`, and these messages belong to no model", "remove that argument", key="attack")
    if given.get("rule") is not None:
        given["rule"] = _ReorderedRule(given["rule"], layout)
    result = attack(_reorder(layout, rows), *args, **given, model=_reorder(layout, model))
    return _reorder(layout, result, inverse=True) if isinstance(result, Tensor) and result.ndim else result


def _reorder(layout: Layout, vectors: Tensor, inverse: bool = False) -> Tensor:
    parameters, buffers = vectors.detach().tensor_split([layout.layers[-1].slice.stop], dim=-1)
    return torch.cat([layout.reorder(parameters, inverse=inverse), buffers], dim=-1)


@dataclass
class _ReorderedRule:
    """The receiver's aggregator, for vectors in the attack's order."""

    rule: Any
    layout: Layout

    def __call__(self, rows: Tensor, *args: Any, **options: Any) -> Tensor:
        return _reorder(self.layout, self.rule(_reorder(self.layout, rows, inverse=True), *args, **options))

    def copy(self, *args: Any, **options: Any) -> _ReorderedRule:
        return _ReorderedRule(self.rule.copy(*args, **options), self.layout)

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("rule"), name)  # `deepcopy` asks before the fields exist.
