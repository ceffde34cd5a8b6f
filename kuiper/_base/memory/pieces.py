"""Process a large vector in pieces.

On a CPU, arithmetic on a model of millions of parameters is limited by memory bandwidth. A piece stays in the cache
from one operation to the next, and its temporaries are small. Whether a vector counts as large depends on its length
alone, so every process of a job takes the same path.
"""

from collections.abc import Callable, Iterator

import torch
from torch import Tensor

LARGE = 1 << 20
"""The number of values from which a model is processed in pieces."""
PIECE = 1 << 18
"""Values of a piece, per CPU thread."""
_ON_GPU = 1 << 7  # times as many, so that kernel launches do not dominate
ALIGNMENT = 64
"""Bytes to which torch aligns a new tensor."""

Sink = Callable[[int, Tensor], None]
"""Receives each piece of a vector once, in any order, as (offset, values). It must not change or keep the values."""


def is_large(width: int) -> bool:
    """Return True if vectors of this length are processed in pieces."""
    return width >= LARGE


def is_split(vector: Tensor) -> bool:
    """Return True if a vector (..., d) is large, and on a GPU also longer than one piece."""
    return is_large(vector.shape[-1]) and (vector.is_cpu or vector.shape[-1] > PIECE * _ON_GPU)


def spans(width: int, like: Tensor, rows: int = 1) -> Iterator[slice]:
    """Iterate over the pieces of a vector on the device of `like`, shorter ones if several `rows` share the cache."""
    size = max(1, PIECE * (torch.get_num_threads() if like.is_cpu else _ON_GPU) // rows)
    return (slice(start, min(start + size, width)) for start in range(0, width, size))


def tiles(matrix: Tensor) -> Iterator[tuple[slice, slice]]:
    """Iterate over the pieces of a matrix as (rows, columns): several short rows, or a part of a long one."""
    count, width = matrix.shape
    for rows in spans(count, matrix, rows=max(1, width)):
        for columns in spans(width, matrix):
            yield rows, columns


def into(vector: Tensor) -> Sink:
    """Return a sink that copies the pieces into a vector (d,)."""

    def write(offset: int, values: Tensor) -> None:
        vector[offset : offset + len(values)].copy_(values)

    return write


def is_aligned(vector: Tensor) -> bool:
    """Return True if a vector lies in memory like a new tensor. BLAS results can depend on that in their last bits."""
    return vector.is_contiguous() and vector.data_ptr() % ALIGNMENT == 0
