"""Sign and norm: one bit for each value."""

from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor

from kuiper.compression.base import BatchedCompressor, piece_bounds
from kuiper.compression.bits import packed, unpacked

_IS_NEGATIVE = np.unpackbits(np.arange(256, dtype=np.uint8)[:, None], axis=1, bitorder="little")
"""The eight signs in each possible byte."""


class SignNorm(BatchedCompressor):
    """Replace each value by its sign times the mean magnitude of the row, ||x||_1 / d; 0 counts as positive.

    Bytes of a row: the mean magnitude (float32), then the sign bit of each value, the first one lowest, up to a
    multiple of 4 bytes.

    Args:
        error_feedback: see `Compressor`.

    References:
        Karimireddy et al. 2019, algorithm 1 (EF-signSGD).
    """

    runs_on_device = True
    _decodes_in_pieces = True

    def __init__(self, error_feedback: bool = True) -> None:
        self.error_feedback = error_feedback

    def row_bytes(self, width: int) -> int:
        return 4 + 4 * -(-width // 32)

    def distortion(self, width: int) -> float:
        """Return the bound for a row with one value that is not 0; it is 0 where all magnitudes are equal."""
        return 1 - 1 / max(width, 1)

    def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        total = 0.0
        for start, stop in piece_bounds(len(row)):
            signs = np.packbits(np.signbit(row[start:stop]), bitorder="little")
            out[4 + start // 8 :][: len(signs)] = signs
            total += np.abs(row[start:stop]).sum(dtype=np.float64)
        out[:4].view(np.float32)[0] = total / max(len(row), 1)

    def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        for start, stop in piece_bounds(len(out)):
            out[start:stop] = _decoded(data, start, stop)

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        return (torch.from_numpy(_decoded(data.numpy(), start, stop)) for start, stop in piece_bounds(width))

    def encode_batch(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        means = torch.linalg.vector_norm(rows, 1, dim=1, keepdim=True, dtype=torch.float64) / rows.shape[1]
        signs = (rows.view(torch.int32) < 0).view(torch.uint8)
        return torch.cat([means.float().view(torch.uint8), packed(signs, 1)], dim=1)

    def decode_batch(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        means = data[:, :4].view(torch.float32)
        return torch.where(unpacked(data[:, 4:], 1, width).view(torch.bool), -means, means)


def _decoded(data: np.ndarray, start: int, stop: int) -> np.ndarray:
    """Return the values start..stop-1 of an encoded row. `start` is a multiple of 8."""
    mean = data[:4].view(np.float32)
    signs = data[4 + start // 8 : 4 + (stop + 7) // 8]
    return np.where(_IS_NEGATIVE, -mean, mean).take(signs, axis=0).ravel()[: stop - start]
