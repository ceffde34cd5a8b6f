"""Rows in 16 bits."""

from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor

from kuiper._base.memory.buffers import empty_like
from kuiper.compression.base import Compressor, piece_bounds


class Rounding(Compressor):
    """Round each value to the nearest of a 16-bit format. What is too large becomes infinite.

    Args:
        dtype: torch.float16 or torch.bfloat16.
    """

    runs_on_device = True
    _decodes_in_pieces = True

    def __init__(self, dtype: torch.dtype) -> None:
        self.dtype = dtype

    def row_bytes(self, width: int) -> int:
        return 2 * width

    def distortion(self, width: int) -> float:
        """Return the square of the relative error of a value; smaller ones than `tiny` have a larger one."""
        return (torch.finfo(self.dtype).eps / 2) ** 2

    def encode(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        return empty_like(rows, self.dtype).copy_(rows).view(torch.uint8)

    def decode(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        return data.contiguous().view(self.dtype).float()

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        return (data.view(self.dtype)[start:stop].float() for start, stop in piece_bounds(width))


def float16() -> Rounding:
    """Return the compressor that rounds to 11 significant bits, up to 65504."""
    return Rounding(torch.float16)


def bfloat16() -> Rounding:
    """Return the compressor that rounds to 8 significant bits, with the range of float32."""
    return Rounding(torch.bfloat16)


def float32() -> None:
    """Return no compressor: rows travel as they are."""
