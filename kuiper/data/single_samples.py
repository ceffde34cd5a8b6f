"""Cheap reads of one sample at a time, as a Dataset that wraps another one makes them.

They give the values, dtypes and strides that collating the sample and splitting that batch would give.
"""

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


def keeps_tensor_labels(source: Source) -> bool:
    """Return True for samples of the user's Dataset, of which `own_samples: false` asks for tensors."""
    return isinstance(source.unwrapped(np.arange(1))[0], TorchSource)


def with_int_label(sample: Any) -> Any:
    """Give a sample an `int` as its class, as torchvision does. A Counter takes every tensor for another key."""
    label = sample.get("labels") if isinstance(sample, dict) else type(sample) is tuple and sample[-1]
    if not (isinstance(label, Tensor) and label.is_cpu and label.dtype == torch.int64 and not label.ndim):
        return sample
    return sample | {"labels": label.item()} if isinstance(sample, dict) else (*sample[:-1], label.item())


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
