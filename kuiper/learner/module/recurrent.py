"""Recurrent layers, whose weights cuDNN would move, and which autocast does not run in bfloat16 everywhere."""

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


def keep_out_of_autocast(module: nn.Module, on_gpu: bool = True) -> None:
    """Let the recurrent layers of a module compute in the dtype of their weights, where bfloat16 would fail.

    Autocast runs cuDNN's recurrent layers in float16 even if bfloat16 was asked for. Without loss scaling, small
    gradients would then underflow. On a CPU, it passes bfloat16 to oneDNN's LSTM even if the processor lacks it.
    """
    if on_gpu or (torch.backends.mkldnn.is_available() and not torch.ops.mkldnn._is_mkldnn_bf16_supported()):
        for layer in module.modules():
            if isinstance(layer, nn.RNNBase if on_gpu else nn.LSTM):
                vars(layer)["forward"] = partial(_forward_without_autocast, layer)


def _forward_without_autocast(layer: nn.RNNBase, *args: Any, **kwargs: Any) -> Any:
    dtype = next(layer.parameters()).dtype
    args, kwargs = tree_map_only(Tensor, lambda one: one.to(dtype) if one.is_floating_point() else one, (args, kwargs))
    with torch.autocast("cuda", enabled=False), torch.autocast("cpu", enabled=False):
        return type(layer).forward(layer, *args, **kwargs)
