"""Converts large convolution weights on a CPU between the default memory format and channels_last."""

import sys
from functools import cache

import numpy as np
import torch
from torch import Tensor

from kuiper.aggregation.kernels.chunks import LANES

_SMALLEST = 1 << 15


def are_transposed(first: Tensor, second: Tensor) -> bool:
    """Return True if one of two tensors has the default memory format, and the other is channels_last."""
    if first.dim() != 4 or first.shape != second.shape or first.is_contiguous() == second.is_contiguous():
        return False
    return (second if first.is_contiguous() else first).is_contiguous(memory_format=torch.channels_last)


def has_kernel(first: Tensor, second: Tensor) -> bool:
    """Return True if the compiled kernels can convert between two tensors, and these are large enough to gain."""
    return (
        first.numel() >= _SMALLEST
        and all(each.is_cpu and (each.dtype, each.layout) == (torch.float32, torch.strided) for each in (first, second))
        and are_transposed(first, second)
        and first.shape[1:].numel() % LANES == 0
    )


def copy(target: Tensor, source: Tensor, minus: Tensor | None = None) -> Tensor:
    """Do `target.copy_(source)`, or write the difference from a tensor with the memory format of the target.

    The kernel is a third faster than PyTorch on one thread, which is not worth importing Numba.
    """
    compiled = sys.modules.get("kuiper.aggregation.kernels.compiled")
    if not (has_kernel(target, source) and compiled and torch.get_num_threads() == 1):
        return target.copy_(source) if minus is None else torch.sub(source, minus, out=target)
    origin = None if minus is None else _filters(minus)
    compiled.permute(_filters(source), _order(source.shape, source.is_contiguous()), origin, _filters(target))
    return target


def add_change_on_grid(new: Tensor, old: Tensor, weight: float, to_grid: float, total: Tensor, undo: bool) -> None:
    """Do `add_on_grid` with the row new - old, in the memory format of `old`. With `undo`, also copy `old` to `new`."""
    from kuiper.aggregation.kernels import compiled

    order, sums = _order(new.shape, new.is_contiguous()), total.view(len(new), -1).numpy()
    compiled.add_change_on_grid(_filters(new), order, _filters(old), float(weight), to_grid, sums, undo)


def _filters(weight: Tensor) -> np.ndarray:
    """Return the memory of a weight, with a row for each output channel."""
    values = weight.numpy()
    return (values if weight.is_contiguous() else values.transpose(0, 2, 3, 1)).reshape(len(values), -1)


@cache
def _order(shape: torch.Size, to_channels_last: bool) -> np.ndarray:
    positions = np.arange(shape[1:].numel(), dtype=np.uint32)
    return positions.reshape((shape[1], -1) if to_channels_last else (-1, shape[1])).T.ravel()
