"""Datasets with one file per sample: loaded whole, decoded once into the cache, or decoded batch by batch."""

import math
import unicodedata
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from kuiper.agent.processes import usable_cores
from kuiper.data._scale import Standardizer
from kuiper.data.arrays import ArraySource, held_in_memory
from kuiper.data.cache import Entry, cached, file_state
from kuiper.data.dataset import Dataset
from kuiper.data.preprocessing import saved_scaler, scaling_of
from kuiper.data.progress import Progress
from kuiper.data.source import digest_of

_PARTS = ("train", "test")
_CHUNK, _CHUNK_VALUES = 256, 1 << 21  # limits of what a thread decodes at a time
_MAPPED_SAMPLE, _MAPPED_TOTAL = 3 * 64 * 64, 1 << 32  # values up to which `auto` caches decoded samples


class Decoder(ABC):
    """Reads files into an array. It is thread-safe, and its repr holds all settings that change the result.

    Attributes:
        shape: of one sample, (channels, height, width).
    """

    shape: tuple[int, ...]

    @abstractmethod
    def __call__(self, files: Sequence[Any]) -> np.ndarray:
        """Return the samples (n, *shape); raise SpecError with the path of a file that cannot be read."""

    def whole_pass(self, files: Sequence[Any]) -> Iterator[np.ndarray]:
        """Decode files in parallel threads, and yield them in order, a block at a time."""
        size = min(_CHUNK, max(1, _CHUNK_VALUES // math.prod(self.shape)))
        threads, progress = min(16, len(usable_cores())), Progress("decoding", len(files))
        pending: deque[Future[np.ndarray]] = deque()
        with ThreadPoolExecutor(threads) as pool:
            for start in range(0, len(files), size):
                pending.append(pool.submit(self, files[start : start + size]))
                while len(pending) > (threads if start + size < len(files) else 0):
                    block = pending.popleft().result()
                    progress.advance(len(block))
                    yield block


@dataclass(frozen=True)
class FileSet:
    """The files of a training or test set.

    Attributes:
        names: paths relative to the dataset's folder, which are the same on every host.
        labels: (N,) int64.
        title: of the set in messages.
        state: replaces `file_state(files)`, for samples that are not files of their own.
    """

    files: Sequence[str | Path]
    names: Sequence[str]
    labels: Tensor
    title: str
    state: tuple[str, str] | None = None


class DecodedFiles:
    """Files that can be indexed like the array of their decoded samples."""

    def __init__(self, files: Sequence[str | Path], decoder: Decoder) -> None:
        self.files, self.decoder = files, decoder

    def __len__(self) -> int:
        return len(self.files)

    def __getitem__(self, indices: np.ndarray | slice) -> np.ndarray:
        numbers = range(len(self))[indices] if isinstance(indices, slice) else indices.tolist()
        return self.decoder([self.files[number] for number in numbers])


def file_dataset(
    root: Path,
    sets: Sequence[FileSet],
    decoder: Decoder,
    convert: Callable[[np.ndarray], Tensor] | None,
    storage: str,
    saved: Mapping[str, Any] | None = None,
    **attributes: Any,
) -> Dataset:
    """Return the dataset of a training and a test set. Its samples do not depend on `storage`.

    Args:
        convert: turns decoded samples into inputs; None standardizes each channel over the training set.
        saved: the preprocessing of the model that the job starts from; its scaling replaces the fitted one.
        attributes: further arguments of `Dataset`.
    """
    train, test = sets
    values = math.prod(decoder.shape)
    total = values * (len(train.files) + len(test.files))
    if held_in_memory(storage, 4 * total):
        decoded = np.concatenate(list(decoder.whole_pass([*train.files, *test.files])))
        parts = decoded[: len(train.files)], decoded[len(train.files) :]
        titles = train.title, test.title
        convert = convert or saved_scaler(saved or {}, Standardizer.checked(*parts, titles))
        train_x, test_x = map(convert, parts)
        return Dataset(train_x, train.labels, test_x, test.labels, _preprocessing=scaling_of(convert), **attributes)
    # The pass for the statistics decodes everything anyway, so small samples are kept.
    small = convert is None and values <= _MAPPED_SAMPLE and total <= _MAPPED_TOTAL
    mapped = storage == "mmap" or (storage == "auto" and small)
    sizes, states = zip(*(each.state or file_state(each.files) for each in sets), strict=True)
    entry = Entry()
    if mapped or convert is None:
        build = partial(_scan, sets, decoder, mapped, convert is None)
        entry = cached((root, decoder, mapped, convert is None), digest_of(*states), build)
    train_source, test_source = (
        ArraySource(
            entry[part] if mapped else DecodedFiles(each.files, decoder),
            each.labels,
            convert or saved_scaler(saved or {}, Standardizer.load(entry)),
            entry.digest(part) if mapped else digest_of(unicodedata.normalize("NFC", "\n".join(each.names)), size),
            threaded=not mapped,
        )
        for part, each, size in zip(_PARTS, sets, sizes, strict=True)
    )
    return Dataset.from_sources(
        train_source, test_source, _preprocessing=scaling_of(train_source.convert), **attributes
    )


def _scan(sets: Sequence[FileSet], decoder: Decoder, keep: bool, statistics: bool, entry: Entry) -> None:
    """Decode all files once, to keep the samples, the statistics of the training set, or both."""
    counts, only_bytes = np.zeros((decoder.shape[0], 256), np.int64), True
    first, done = len(sets[0].files), 0
    for block in decoder.whole_pass([*sets[0].files, *sets[1].files]):
        for part, samples in zip(_PARTS, np.split(block, [max(0, first - done)]), strict=True):
            if not len(samples):
                continue
            if keep:
                entry.append(part, samples)
            if part == "train" and (only_bytes := only_bytes and samples.dtype == np.uint8):
                for channel, values in enumerate(torch.from_numpy(samples).unbind(1)):
                    counts[channel] += values.flatten().bincount(minlength=256).numpy()
        done += len(block)
    if statistics and only_bytes:
        Standardizer.of_counts(counts).save(entry)
    elif statistics:
        Standardizer.of(entry["train"] if keep else DecodedFiles(sets[0].files, decoder)).save(entry)
