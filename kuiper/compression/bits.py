"""Codes of 1, 2, 4 or 8 bits in bytes, the first one lowest, with torch operations."""

import torch
from torch import Tensor
from torch.nn.functional import pad

MAGNITUDE, INFINITE = 0x7FFFFFFF, 0x7F800000
"""The bits of a float32 without its sign, and those of infinity. As integers, magnitudes keep their order."""


def packed(codes_kd: Tensor, bits: int) -> Tensor:
    """Return the bytes (k, b) of codes (k, d) uint8 below 2^bits, padded with zeros to a multiple of 4 bytes."""
    codes = pad(codes_kd, (0, -codes_kd.shape[1] % (32 // bits))).unflatten(1, (-1, 8 // bits))
    return (codes << _shifts(bits, codes)).sum(2, dtype=torch.uint8)


def unpacked(data_kb: Tensor, bits: int, width: int) -> Tensor:
    """Return the first `width` codes (k, width) uint8 of bytes (k, b)."""
    return (data_kb[:, :, None] >> _shifts(bits, data_kb)).flatten(1)[:, :width] & (2**bits - 1)


def _shifts(bits: int, like: Tensor) -> Tensor:
    return torch.arange(0, 8, bits, dtype=torch.uint8, device=like.device)
