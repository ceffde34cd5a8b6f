"""Top-k: the values with the largest magnitudes."""

from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor

from kuiper.compression.base import BatchedCompressor, kept, sparse_pieces
from kuiper.compression.bits import MAGNITUDE

_SAMPLE = 1 << 15
_STRIDE = 0x9E3779B1
"""Step between sampled values, modulo the width: they are spread evenly, whatever period a row has."""
_DEVIATIONS = 5
"""Standard deviations of the sample's count by which the first threshold is lower than the expected one."""


class TopK(BatchedCompressor):
    """Send the k values with the largest magnitudes, and their indices; the others become 0.

    Among equal magnitudes the lowest indices count. Bytes of a row: k indices (uint32), ascending, then k values
    (float32). An index beyond the row is ignored, and of one that is repeated the last value counts.

    Args:
        ratio: k / d, at least one value.
        error_feedback: see `Compressor`.

    References:
        Stich, Cordonnier & Jaggi 2018, definition 2.1.
    """

    runs_on_device = True
    _decodes_in_pieces = True

    def __init__(self, ratio: float = 0.01, error_feedback: bool = True) -> None:
        self.ratio = ratio
        self.error_feedback = error_feedback

    def row_bytes(self, width: int) -> int:
        return 8 * kept(self.ratio, width)

    def distortion(self, width: int) -> float:
        return 1 - kept(self.ratio, width) / max(width, 1)

    def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        write_largest(row.view(np.uint32), out.view(np.uint32).reshape(2, -1))

    def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        indices, values = data.view(np.uint32).reshape(2, -1)
        inside = indices < len(out)
        if inside.all():
            out[indices] = values.view(np.float32)
        else:
            out[indices[inside]] = values.view(np.float32)[inside]

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        indices, values = data.numpy().view(np.uint32).reshape(2, -1)
        order = np.argsort(indices, kind="stable") if (indices[1:] < indices[:-1]).any() else slice(None)
        return sparse_pieces(indices[order], values.view(np.float32)[order], width)

    def encode_batch(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        bits, width = rows.view(torch.int32), rows.shape[1]
        keys = (bits & MAGNITUDE).long().mul_(1 << 32).sub_(torch.arange(width, device=rows.device))  # no two are equal
        indices = keys.topk(kept(self.ratio, width), sorted=False).indices.sort().values
        return torch.cat([indices.int(), bits.gather(1, indices)], dim=1).view(torch.uint8)

    def decode_batch(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        indices, bits = data.view(torch.int32).chunk(2, dim=1)
        indices, order = (indices.long() & 0xFFFFFFFF).clamp_max_(width).sort(stable=True)
        indices[:, :-1].masked_fill_(indices[:, :-1] == indices[:, 1:], width)  # a spare column takes what is ignored
        rows = bits.new_zeros((len(data), width + 1)).scatter_(1, indices, bits.gather(1, order))
        return rows.view(torch.float32)[:, :width]


def write_largest(bits: np.ndarray, out: np.ndarray) -> None:
    """Write the indices of the k largest magnitudes of a row, ascending, and their values; NaN is larger than all.

    A threshold from a sample leaves few candidates, and the k are chosen among them: the
    result does not depend on the sample, only the time does.

    Args:
        bits: (d,) uint32 of the row.
        out: (2, k) uint32, k <= d.
    """
    if not (k := out.shape[1]):
        return
    magnitudes = bits & MAGNITUDE
    indices = np.flatnonzero(magnitudes >= threshold(bits, k))
    if len(indices) < k:  # Values of 0 may be needed, and the first k values have enough of those.
        indices = np.union1d(np.flatnonzero(magnitudes), np.arange(k))
    found = magnitudes[indices]
    cut = np.partition(found, -k)[-k]
    chosen = found > cut
    chosen[np.flatnonzero(found == cut)[: k - np.count_nonzero(chosen)]] = True
    out[0] = indices[chosen]
    out[1] = bits[out[0]]


def threshold(bits: np.ndarray, k: int) -> int:
    """Return a magnitude, at least 1, that somewhat more than k values (d,) probably reach, from a sample."""
    if len(bits) <= _SAMPLE:
        return 1
    sample = np.sort(bits[np.arange(_SAMPLE) * _STRIDE % len(bits)] & 0x7FFFFFFF)
    expected = k * _SAMPLE / len(bits)
    rank = int(expected + _DEVIATIONS * expected**0.5) + _DEVIATIONS
    return max(1, int(sample[-rank])) if rank < _SAMPLE else 1
