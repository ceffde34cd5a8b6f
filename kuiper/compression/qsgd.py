"""QSGD: values rounded at random to a few levels."""

from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import pad

from kuiper import random
from kuiper.compression.base import BatchedCompressor, piece_bounds
from kuiper.compression.bits import INFINITE, MAGNITUDE, packed, unpacked

_WORD = 0xFFFFFFFF


class QSGD(BatchedCompressor):
    """Round each value at random to one of the 2 s + 1 multiples of m / s around it, which makes it unbiased.

    m is the largest magnitude of the value's bucket, as in the paper's experiments, and s = 2^(bits - 1) - 1. A bucket
    with a value that is not finite becomes NaN.

    Bytes of a row: m of each bucket (float32), then the signed level of each value in `bits` bits, the first one
    lowest, up to a multiple of 4 bytes. The paper's code of variable length is not used: a frame has a declared size.

    Args:
        bits: of a value, 2, 4 or 8.
        bucket: values that share a scale.
        seed: of the job.

    References:
        Alistarh et al. 2017, section 3.1, with buckets and the maximum norm of section 4.
    """

    unbiased = True
    runs_on_device = True
    _decodes_in_pieces = True

    def __init__(self, bits: int = 4, bucket: int = 512, seed: int = 0) -> None:
        self.bits = bits
        self.bucket = bucket
        self.levels = 2 ** (bits - 1) - 1
        self.seed = seed

    def row_bytes(self, width: int) -> int:
        return 4 * (self.buckets(width) + -(-width * self.bits // 32))

    def buckets(self, width: int) -> int:
        """Return the number of buckets of a row."""
        return -(-width // self.bucket)

    def distortion(self, width: int) -> float:
        size = min(self.bucket, width)
        return min(size / (4 * self.levels**2), size**0.5 / self.levels)

    def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        from kuiper.aggregation.kernels import encoding

        scales, codes = np.split(out, [4 * self.buckets(len(row))])
        key = int(random.keys(self.seed, "qsgd", node, step)) & 0xFFFFFFFF
        encoding.quantise(row, scales.view(np.float32), codes, self.bucket, self.bits, key)

    def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        from kuiper.aggregation.kernels import encoding

        scales, codes = np.split(data, [4 * self.buckets(len(out))])
        encoding.dequantise(scales.view(np.float32), codes, out, self.bucket, self.bits, 0)

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        from kuiper.aggregation.kernels import encoding

        scales, codes = np.split(data.numpy(), [4 * self.buckets(width)])
        for start, stop in piece_bounds(width):
            piece = torch.empty(stop - start)
            encoding.dequantise(scales.view(np.float32), codes, piece.numpy(), self.bucket, self.bits, start)
            yield piece

    def encode_batch(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        width, values = rows.shape[1], self._in_buckets(rows)
        magnitudes = values.view(torch.int32) & MAGNITUDE
        tops = magnitudes.amax(2, keepdim=True)
        keys = (random.keys(self.seed, "qsgd", nodes[:, None], step) & np.uint64(_WORD)).astype(np.int64)
        uniforms = _uniforms(torch.from_numpy(keys).to(rows.device), values[0].numel()).view(values.shape)
        scaled = magnitudes.view(torch.float32).div_(tops.view(torch.float32)).mul_(self.levels).add_(uniforms)
        levels = scaled.clamp_max_(self.levels).copysign_(values).where((tops > 0) & (tops < INFINITE), 0)
        codes = levels.flatten(1)[:, :width].to(torch.int8).view(torch.uint8) & (2**self.bits - 1)
        return torch.cat([tops.flatten(1).view(torch.uint8), packed(codes, self.bits)], dim=1)

    def decode_batch(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        tops, codes = data.tensor_split((4 * self.buckets(width),), dim=1)
        unused, scales = 8 - self.bits, tops.view(torch.float32)
        levels = (unpacked(codes, self.bits, width) << unused).view(torch.int8) >> unused
        scales = scales / torch.full_like(scales, self.levels)  # CUDA would multiply by the inverse of a number
        return (self._in_buckets(levels) * scales[:, :, None]).flatten(1)[:, :width]

    def _in_buckets(self, rows: Tensor) -> Tensor:
        """Return rows (k, d) as (k, buckets, values of a bucket), padded with zeros."""
        size = min(self.bucket, rows.shape[1])
        return pad(rows, (0, -rows.shape[1] % size)).unflatten(1, (-1, size))


def _uniforms(keys_k1: Tensor, count: int) -> Tensor:
    """Return the draws (k, count) float32 of `encoding.quantise`; factors less 2^32 keep products within int64."""
    draws = torch.arange(count, device=keys_k1.device).mul_(0x9E3779B1 - 2**32).bitwise_and_(_WORD) ^ keys_k1
    for shift, factor in ((16, 0x85EBCA6B), (13, 0xC2B2AE35)):
        draws.bitwise_xor_(draws >> shift).mul_(factor - 2**32).bitwise_and_(_WORD)
    return (draws.bitwise_xor_(draws >> 16) >> 8).float().mul_(2.0**-24)
