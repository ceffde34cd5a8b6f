"""Sign and norm: one bit for each value."""

from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor

from kuiper.compression.base import BatchedCompressor, piece_bounds
from kuiper.compression.bits import packed, unpacked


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
        from kuiper.aggregation.kernels import encoding

        for start, stop in piece_bounds(len(row)):
            signs = np.packbits(np.signbit(row[start:stop]), bitorder="little")
            out[4 + start // 8 :][: len(signs)] = signs
        out[:4].view(np.float32)[0] = encoding.sum_of_magnitudes(row) / max(len(row), 1)

    def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        from kuiper.aggregation.kernels import encoding

        encoding.signed(data[:4].view(np.uint32)[0], data[4:], out.view(np.uint32))

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        from kuiper.aggregation.kernels import encoding

        magnitude, signs = np.split(data.numpy(), [4])
        for start, stop in piece_bounds(width):
            piece = torch.empty(stop - start)
            encoding.signed(magnitude.view(np.uint32)[0], signs[start // 8 :], piece.numpy().view(np.uint32))
            yield piece

    def encode_batch(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        means = torch.linalg.vector_norm(rows, 1, dim=1, keepdim=True, dtype=torch.float64) / rows.shape[1]
        signs = (rows.view(torch.int32) < 0).view(torch.uint8)
        return torch.cat([means.float().view(torch.uint8), packed(signs, 1)], dim=1)

    def decode_batch(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        means = data[:, :4].view(torch.float32)
        return torch.where(unpacked(data[:, 4:], 1, width).view(torch.bool), -means, means)
