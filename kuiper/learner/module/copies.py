"""Copies between a module's tensors and a flat vector, which holds convolution weights as channels_last."""

from collections import defaultdict
from collections.abc import Iterable

import torch
from torch import Tensor

from kuiper.aggregation.kernels import layouts

_Groups = dict[tuple[object, ...], list[tuple[Tensor, Tensor]]]


def copy_all(pairs: Iterable[tuple[Tensor, Tensor]]) -> None:
    """Do `target.copy_(source)` for pairs of tensors that need no gradient. On a GPU, few kernels copy them all."""
    alike: _Groups = defaultdict(list)
    transposed: _Groups = defaultdict(list)
    for target, source in pairs:
        if target.is_cpu:
            layouts.copy(target, source)
        elif source.is_cpu or source.layout is not torch.strided or source.shape != target.shape:
            target.copy_(source)
        elif layouts.are_transposed(target, source):
            order = (0, 1, 2) if target.is_contiguous() else (0, 2, 1)
            target, source = (each.flatten(2).permute(order) for each in (target, source))
            transposed[target.dtype, source.dtype, target.shape[1:]].append((target, source))
        else:
            alike[target.dtype, source.dtype].append((target, source))
    # `_foreach_copy_` launches a kernel for each tensor unless all pairs have equal strides, which `cat` gives them.
    for key, group in transposed.items():
        targets, sources = zip(*group, strict=True)
        alike[key[:2]] += zip(targets, torch.cat(sources).split(list(map(len, sources))), strict=True)
    for group in alike.values():
        targets, sources = zip(*group, strict=True)
        torch._foreach_copy_(targets, sources)
