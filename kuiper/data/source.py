"""The interface through which training and evaluation read samples, and its implementation for tensors."""

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map_only

from kuiper import random
from kuiper._base.memory.transfer import upload
from kuiper._base.reading_time import READING

Batch = tuple[Any, Any]
"""Inputs and targets. Each is a tensor, or a tuple or dict of tensors, with the samples along the first axis."""

SMALL_BYTES = 1 << 28
"""Datasets up to this size as float32 are kept as tensors, on the training device. Larger ones are read by batch."""


class Source(ABC):
    """Samples that are read one batch at a time.

    Attributes:
        labels: (N,) int64, the class of each sample, for partitions; None if the targets are not classes.
        independent: True if `take` ignores its key and no sample depends on the rest of its batch (no padding).
            Several batches can then be read in one call.
        threaded: True if `take` is slow, thread-safe and does not use the global random generators.
            Batches are then prefetched in threads.
        lookahead: number of batches that callers should announce to `prefetch`.
    """

    labels: Tensor | None = None
    independent = False
    threaded = False
    lookahead = 0
    _own_dataset: Any = None  # an `OwnDataset`, in a job with `own_samples`

    @abstractmethod
    def __len__(self) -> int:
        """Return the number of samples."""

    @abstractmethod
    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        """Return the collated samples at `indices` (b,) int64. The caller may change the tensors in place.

        Args:
            key: seeds random transforms. Equal indices and keys give equal batches in every process.
        """

    def prefetch(self, indices: np.ndarray, key: int) -> None:  # noqa: B027
        """Announce a call of `take`. Only the sources of `kuiper.data.prefetch` act on it."""

    def take_planned(self, plan: Sequence[tuple[np.ndarray, int]], position: int) -> Batch:
        """Return one batch of a list of (indices, key), and prefetch those that follow it."""
        for request in plan[position : position + self.lookahead + 1] if self.lookahead else ():
            self.prefetch(*request)
        return self.take(*plan[position])

    def _take_on(self, device: torch.device, plan: Sequence[tuple[np.ndarray, int]], position: int) -> Batch:
        """Return the batch of `take_planned` on a device."""
        inputs, targets = self.take_planned(plan, position)
        return to_device(inputs, device), to_device(targets, device)

    def batches(self, size: int) -> Iterator[Batch]:
        """Iterate over all samples in order. Random transforms draw the same values on every pass."""
        plan = [self._request_at(start, size) for start in range(0, len(self), size)]
        return READING.timed(self.take_planned(plan, position) for position in range(len(plan)))

    @property
    def _reads_by_position(self) -> bool:
        """False for a user's subclass with its own `batches`, which `_batch_at` may not match."""
        return type(self).batches in (Source.batches, TensorSource.batches)

    def _batch_at(self, start: int, size: int) -> Batch:
        """Return the batch of `batches(size)` that begins at a sample."""
        return self.take(*self._request_at(start, size))

    def _request_at(self, start: int, size: int) -> tuple[np.ndarray, int]:
        return np.arange(start, min(start + size, len(self))), int(random.keys(0, "pass", start))

    def digest(self) -> str:
        """Return a digest of the length, the labels and the contents of 32 samples."""
        samples = (tree_leaves(self.take(index[None])) for index in probe_indices(len(self)))
        return digest_of(len(self), self.labels, *(leaf for sample in samples for leaf in sample))

    def subset(self, indices: np.ndarray) -> Source:
        """Return a view of the samples at `indices`."""
        return _Subset(self, indices)

    def unwrapped(self, indices: np.ndarray) -> tuple[Source, np.ndarray]:
        """Return the innermost source that holds some samples of one node, and their indices in it."""
        return self, indices


class TensorSource(Source):
    """Inputs (N, ...) and targets (N, ...) in memory. Batches are on the device of these tensors."""

    independent = True

    def __init__(self, inputs: Tensor, targets: Tensor) -> None:
        self.inputs, self.targets = inputs, targets
        self.labels = targets if are_classes(targets) else None

    def __len__(self) -> int:
        return len(self.inputs)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        index = upload(torch.from_numpy(indices), self.inputs.device)
        return self.inputs.index_select(0, index), self.targets.index_select(0, index)

    def batches(self, size: int) -> Iterator[Batch]:
        return zip(self.inputs.split(size), self.targets.split(size), strict=True)

    def _batch_at(self, start: int, size: int) -> Batch:
        return self.inputs[start : start + size], self.targets[start : start + size]

    def digest(self) -> str:
        return digest_of(self.inputs, self.targets)


class _Subset(Source):
    def __init__(self, whole: Source, indices: np.ndarray) -> None:
        self.whole, self.indices = whole, indices
        self.labels = None if whole.labels is None else whole.labels[torch.as_tensor(indices, dtype=torch.int64)]
        self.independent, self.threaded, self.lookahead = whole.independent, whole.threaded, whole.lookahead

    def __len__(self) -> int:
        return len(self.indices)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        return self.whole.take(self.indices[indices], key)

    def prefetch(self, indices: np.ndarray, key: int) -> None:
        self.whole.prefetch(self.indices[indices], key)

    def digest(self) -> str:
        return digest_of(self.whole.digest(), self.indices)

    def unwrapped(self, indices: np.ndarray) -> tuple[Source, np.ndarray]:
        return self.whole.unwrapped(self.indices[indices])


def are_classes(targets: Any) -> bool:
    """Return True if targets are one integer per sample."""
    return isinstance(targets, Tensor) and targets.ndim == 1 and targets.dtype == torch.int64


def tensors_in(nested: Any) -> list[Tensor]:
    """Return the tensors of a batch, or of its inputs or targets."""
    if isinstance(nested, Tensor):
        return [nested]
    return [leaf for leaf in tree_leaves(nested) if isinstance(leaf, Tensor)]


def shapes_in(batch: Batch) -> tuple[torch.Size, ...]:
    """Return the shapes of the tensors of a batch."""
    return tuple(tensor.shape for tensor in tensors_in(batch))


def cloned(nested: Any) -> Any:
    """Copy the tensors of a batch for code that may write to them: they can be views of the dataset."""
    return tree_map_only(Tensor, Tensor.clone, nested)


def to_device(nested: Any, device: torch.device | str) -> Any:
    """Move the tensors of a batch, or of its inputs or targets, to a device."""
    if isinstance(nested, Tensor):
        return upload(nested, device)
    return tree_map_only(Tensor, lambda tensor: upload(tensor, device), nested)


def probe_indices(length: int, count: int = 32) -> np.ndarray:
    """Return up to `count` ascending indices spread over a set; they depend only on its length."""
    if length <= count:
        return np.arange(length)
    parts = np.arange(count)
    return ((parts + random.uniforms(0, "probed samples", parts)) * (length / count)).astype(np.int64)


def digest_of(*parts: Any) -> str:
    """Return 32 hexadecimal digits for tensors, arrays, bytes, strings and numbers. Other objects count by type."""
    digest = hashlib.blake2b(digest_size=16)
    for part in parts:
        if isinstance(part, Tensor):
            digest.update(f"{part.dtype} {tuple(part.shape)}".encode())
            digest.update(part.detach().cpu().to_dense().flatten().contiguous().view(torch.uint8).numpy().data)
        elif isinstance(part, np.ndarray):
            digest.update(f"{part.dtype} {part.shape}".encode())
            digest.update(part.tobytes())
        elif isinstance(part, bytes):
            digest.update(part)
        else:
            digest.update(ascii(part if isinstance(part, str | int | float) else type(part).__name__).encode())
        digest.update(b"\0")
    return digest.hexdigest()
