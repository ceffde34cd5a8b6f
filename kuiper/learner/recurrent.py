"""Recurrent layers on a GPU, where cuDNN would move their weights and compute in float16."""

from __future__ import annotations

import warnings
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only


def keep_weights_in_place(module: nn.Module) -> None:
    """Turn off `flatten_parameters` in the trainable recurrent layers of a module.

    With cuDNN that method moves the weights into a new buffer, where updates of the flat vector no longer reach them.
    Many models call it in `forward`, and torch calls it after `functional_call`. Without it, cuDNN copies the weights
    in each forward pass. Its warning about that is silenced, because the remedy that it gives does not apply.
    """
    for layer in module.modules():
        if isinstance(layer, nn.RNNBase) and any(weight.requires_grad for weight in layer.parameters()):
            vars(layer)["flatten_parameters"] = _do_nothing
            warnings.filterwarnings("ignore", "RNN module weights are not part of single contiguous chunk")


def _do_nothing() -> None:
    pass


def keep_out_of_autocast(module: nn.Module) -> None:
    """Let the recurrent layers of a module that is on a GPU compute in the dtype of their weights.

    Autocast runs cuDNN's recurrent layers in float16 even if bfloat16 was asked for. Without loss scaling, small
    gradients would then underflow.
    """
    for layer in module.modules():
        if isinstance(layer, nn.RNNBase):
            vars(layer)["forward"] = partial(_forward_without_autocast, layer)


def _forward_without_autocast(layer: nn.RNNBase, *args: Any, **kwargs: Any) -> Any:
    dtype = next(layer.parameters()).dtype
    args, kwargs = tree_map_only(Tensor, lambda one: one.to(dtype) if one.is_floating_point() else one, (args, kwargs))
    with torch.autocast("cuda", enabled=False):
        return type(layer).forward(layer, *args, **kwargs)
