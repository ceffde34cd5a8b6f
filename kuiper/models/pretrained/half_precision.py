"""Frozen weights in bfloat16, beside trainable ones in float32."""

from __future__ import annotations

import re
from functools import wraps
from types import MethodType
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

from kuiper.models.pretrained.checkpoint import library
from kuiper.models.pretrained.tuning import in_adapter


def freeze_in_bfloat16(module: nn.Module) -> None:
    """Store the frozen weight matrices in bfloat16 and all else in float32, and make `forward` run under autocast.

    Biases and normalization layers are small, and some of their kernels refuse mixed dtypes. Outputs are float32.
    """
    model = next(each for each in module.modules() if isinstance(each, library("transformers").PreTrainedModel))
    sensitive = [re.compile(name) for name in model._keep_in_fp32_modules_strict]
    for name, tensor in (*module.named_parameters(), *module.named_buffers()):
        frozen = isinstance(tensor, nn.Parameter) and not tensor.requires_grad and not in_adapter(name)
        halved = frozen and tensor.dim() > 1 and not any(each.search(name) for each in sensitive)
        if tensor.is_floating_point():
            tensor.data = tensor.data.to(torch.bfloat16 if halved else torch.float32)
    forward = type(model).forward

    @wraps(forward)
    def under_autocast(self: Any, *args: Any, **kwargs: Any) -> Any:
        with torch.autocast(self.device.type, torch.bfloat16):
            outputs = forward(self, *args, **kwargs)
        return tree_map_only(Tensor, lambda each: each.float() if each.is_floating_point() else each, outputs)

    model.forward = MethodType(under_autocast, model)  # a deep copy binds it to the copy
