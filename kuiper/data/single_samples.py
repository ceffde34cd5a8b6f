"""Cheap reads of one sample at a time, as a Dataset that wraps another one makes them.

Both ways give the values, dtypes and strides that collating the sample and splitting that batch would give.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.arrays import ArraySource
from kuiper.data.source import SMALL_BYTES, Source, TensorSource
from kuiper.data.torch_source import TorchSource
from kuiper.data.whole_batch import whole_batch


def stacked_samples(source: Source, indices: np.ndarray) -> tuple[Tensor, ...]:
    """Read many samples at once, and return one tensor (n, ...) for each item of a sample.

    The result is empty if samples are random, cannot be read in one batch, or would take too much memory.
    """
    first = _as_one_batch(source, indices[:1])
    if not first or sum(each.nbytes for each in first) * len(indices) > SMALL_BYTES:
        return ()
    return _as_one_batch(source, indices)


def _as_one_batch(source: Source, indices: np.ndarray) -> tuple[Tensor, ...]:
    if isinstance(source, TorchSource):
        batch = source.take_fixed(indices)
    else:
        is_cheap = type(source) in (TensorSource, ArraySource) and not source.threaded
        batch = source.take(indices) if is_cheap else None
    items = whole_batch(*batch) if batch else ()
    if type(items) is not tuple or not all(type(each) is Tensor and each.is_cpu for each in items):
        return ()
    copies_keep_strides = all(torch.select_copy(each, 0, 0).stride() == each.stride()[1:] for each in items)
    return items if copies_keep_strides else ()


def collated_copy(sample: Any) -> Any:
    """Return a copy of a Dataset's sample in which all items are tensors; None unless it is a simple tuple or dict."""
    if type(sample) is not tuple and type(sample) is not dict:
        return None
    items = []
    for item in sample.values() if isinstance(sample, dict) else sample:
        if (tensor := _as_new_tensor(item)) is None:
            return None
        items.append(tensor)
    return tuple(items) if type(sample) is tuple else dict(zip(sample, items, strict=True))


def _as_new_tensor(item: Any) -> Tensor | None:
    kind = type(item)
    if kind is int:
        return torch.scalar_tensor(item, dtype=torch.int64)
    if kind is float:
        item = torch.scalar_tensor(item)
    elif kind is not Tensor:
        if not (isinstance(item, np.ndarray | np.number) and item.dtype.isnative):
            return None
        item = torch.from_numpy(np.array(item, order="C"))
    if item.dtype is torch.float64 or not item.is_cpu or item.layout is not torch.strided:  # Collating converts these.
        return None
    if item.ndim >= 3 and item.stride(0) <= item.stride(-1):  # Stacking may keep the channels last.
        return torch.stack([item])[0]
    return item.clone(memory_format=torch.contiguous_format)
