"""Samples in compact or memory-mapped arrays, and the choice between these and tensors in memory."""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.data.cache import Entry, cached, file_state
from kuiper.data.dataset import Dataset
from kuiper.data.source import SMALL_BYTES, Batch, Source, are_classes, digest_of, tensors_in
from kuiper.errors import SpecError

_PARSED_BYTES = 1 << 24  # files up to this size are parsed in every process instead of cached


class ArraySource(Source):
    """Samples that are converted to tensors one batch at a time.

    Args:
        inputs: (N, ...) an array, or any object that returns one for an array of indices.
        targets: (N, ...) in memory.
        convert: turns selected inputs into a tensor.
        identity: digest of the inputs as a whole.
        threaded: see `Source`.
    """

    independent = True

    def __init__(
        self, inputs: Any, targets: Tensor, convert: Callable[[Any], Tensor], identity: str, threaded: bool = False
    ) -> None:
        self.inputs, self.targets, self.convert, self.identity = inputs, targets, convert, identity
        self.labels = targets if are_classes(targets) else None
        self.threaded = threaded

    def __len__(self) -> int:
        return len(self.inputs)

    def take(self, indices: np.ndarray, key: int = 0) -> Batch:
        return self.convert(self.inputs[indices]), self.targets[torch.from_numpy(indices)]

    def digest(self) -> str:
        return digest_of(self.identity, self.targets, super().digest())


def to_float32(values: np.ndarray) -> Tensor:
    """Convert numbers of any type and byte order."""
    return torch.from_numpy(values.astype(np.float32, order="C"))


def to_int64(tokens: np.ndarray) -> Tensor:
    """Convert token ids that are stored in a narrower type."""
    return torch.from_numpy(tokens.astype(np.int64))


def held_in_memory(storage: str, size: int) -> bool:
    """Return True if a dataset that takes `size` bytes as tensors is to be loaded whole.

    Raises:
        SpecError: `storage` is `memory` and the machine has too little.
    """
    there = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    if storage == "memory" and size > there:
        raise SpecError(
            f"the samples take {size / 1e9:.0f} GB in memory, and this machine has {there / 1e9:.0f}",
            "write dataset.storage: auto",
            key="dataset",
        )
    return storage == "memory" or (storage == "auto" and size <= SMALL_BYTES)


def parsed(files: Sequence[Path], settings: Sequence[object], storage: str, parse: Callable[[Entry], None]) -> Entry:
    """Parse files into arrays: in memory if the files are small, otherwise once into the cache."""
    size = sum(file.stat().st_size for file in files if file.exists())
    if storage == "memory" or (storage == "auto" and size <= _PARSED_BYTES):
        parse(entry := Entry())
        return entry
    return cached(settings, file_state(files)[1], parse)


def assemble(train: Source, test: Source, storage: str, classes: int, **attributes: Any) -> Dataset:
    """Return a dataset of two `independent` sources, loaded into tensors if `storage` and their size say so."""
    data = Dataset.from_sources(train, test, classes, **attributes)
    first = tensors_in(train.take(np.arange(1)))
    if not held_in_memory(storage, (len(train) + len(test)) * sum(tensor.nbytes for tensor in first)):
        return data
    return Dataset(*train.take(np.arange(len(train))), *test.take(np.arange(len(test))), classes, **attributes)
