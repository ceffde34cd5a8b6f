"""Columns in chunks: rows in the form that a kernel takes, and the threads that share the chunks.

Chunks depend on n and d alone, so that sums over them have the same bits however many threads there are.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache

import numpy as np
import torch
from torch import Tensor

LANES = 16
NATIVE = (torch.float32, torch.float64)
_IN_CACHE = 1 << 19  # values of one chunk
_AT_ONCE = 256  # chunks, whose results wait to be added
_COPIED = 8  # chunks of rows that are copied first


@dataclass(frozen=True)
class Part:
    """Some columns of rows.

    Attributes:
        values: (n, w) float32 or float64, contiguous: the rows themselves, or a copy of these columns.
        columns: which of the rows' columns are meant.
        first: where they begin in `values`.
        size: columns of a chunk.
        is_copy: padded with columns of zeros to at least LANES.
    """

    values: np.ndarray
    columns: slice
    first: int
    size: int
    is_copy: bool

    @property
    def width(self) -> int:
        return self.columns.stop - self.columns.start

    @property
    def chunks(self) -> int:
        return -(-self.width // self.size)

    def vector(self, values_d: Tensor) -> np.ndarray:
        """Return a vector (d,) in the values' dtype and with their indices; 0 in the padding of a copy."""
        if not self.is_copy:
            return values_d.to(torch.from_numpy(self.values).dtype).contiguous().numpy()
        out = np.zeros(self.values.shape[1], self.values.dtype)
        torch.from_numpy(out)[: self.width] = values_d[self.columns]
        return out

    def share(self, kernel: Callable[..., None], *arguments: object, backwards: bool = False) -> None:
        """Run a kernel over the chunks, with as many threads as torch takes.

        Args:
            backwards: begin with the last chunk, which an earlier pass over the rows has left in the cache.

        Raises:
            MemoryError: a thread had none for its temporaries.
        """
        from kuiper.aggregation.kernels.openmp import HAS_OPENMP

        threads = torch.get_num_threads() if self.width > self.size else 1
        stop = self.values.shape[1] if self.is_copy else self.first + self.width
        cut = self.chunks, self.first, stop, self.size, int(backwards)
        done = np.zeros(2, np.int64)
        if HAS_OPENMP or threads == 1:
            kernel(threads, done, cut, *arguments)
        else:
            shares = [_threads(threads).submit(kernel, 1, done, cut, *arguments) for _ in range(threads)]
            for share in shares:
                share.result()
        if done[1]:
            raise MemoryError("no memory for the temporaries of a kernel")


def chunk_size(n: int) -> int:
    """Return the columns of a chunk of n rows."""
    return max(512, _IN_CACHE // max(n, 1) // 512 * 512)


def parts(rows_nd: Tensor, replaced: Sequence[int] = (), by: float = 0.0) -> Iterator[Part]:
    """All columns of the rows, in turn: as many at once as fit the buffers of a kernel.

    Args:
        replaced: rows that are to be read as `by` everywhere.
    """
    n, d = rows_nd.shape
    size = chunk_size(n)
    as_they_are = rows_nd.dtype in NATIVE and rows_nd.is_contiguous() and d >= LANES and not replaced
    dtype = torch.float64 if rows_nd.dtype == torch.float64 else torch.float32
    step = size * (_AT_ONCE if as_they_are else max(_COPIED, 2 * torch.get_num_threads()))
    for start in range(0, d, step):
        columns = slice(start, min(start + step, d))
        if as_they_are:
            yield Part(rows_nd.detach().numpy(), columns, start, size, False)
            continue
        width = columns.stop - start
        copy = torch.zeros((n, max(width, LANES)), dtype=dtype)
        copy[:, :width] = rows_nd[:, columns]
        for row in replaced:
            copy[row, :width] = by
        yield Part(copy.numpy(), columns, 0, size, True)


@contextmanager
def written(result: Tensor, part: Part) -> Iterator[np.ndarray]:
    """Yield the array that a kernel writes a part of the result (..., d) to, with the indices of `part.values`."""
    if not part.is_copy:
        yield result.numpy()
        return
    out = np.empty((*result.shape[:-1], part.values.shape[1]), part.values.dtype)
    yield out
    result[..., part.columns] = torch.from_numpy(out[..., : part.width])


@lru_cache(maxsize=4)
def _threads(count: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(count, thread_name_prefix="rows")


os.register_at_fork(after_in_child=_threads.cache_clear)
