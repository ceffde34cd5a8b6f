"""Random-k: values at random indices, which both ends draw."""

from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor

from kuiper import random
from kuiper.compression.base import BatchedCompressor, kept, sparse_pieces


class RandomK(BatchedCompressor):
    """Send k values at random, times d / k, which makes it unbiased; the others become 0.

    The row is cut into k parts whose sizes differ by at most one, and a value of each is drawn: they are distinct, and
    read in the order of memory. The variance is that of k values drawn from all, as in the paper. Bytes of a row: k
    values (float32). Where a value of the row is not finite, NaN is sent for all.

    Args:
        ratio: k / d, at least one value.
        seed: of the job.

    References:
        Stich, Cordonnier & Jaggi 2018, definition 2.1; unbiased as in Wangni et al. 2018.
    """

    unbiased = True
    runs_on_device = True
    _decodes_in_pieces = True

    def __init__(self, ratio: float = 0.01, seed: int = 0) -> None:
        self.ratio = ratio
        self.seed = seed

    def row_bytes(self, width: int) -> int:
        return 4 * kept(self.ratio, width)

    def distortion(self, width: int) -> float:
        return -(-width // max(kept(self.ratio, width), 1)) - 1.0 if width else 0.0

    def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        indices, sizes = self.drawn(len(row), node, step)
        out.view(np.float32)[:] = row[indices] * sizes if np.isfinite(row).all() else np.nan

    def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        out[self.drawn(len(out), node, step)[0]] = data.view(np.float32)

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        return sparse_pieces(self.drawn(width, node, step)[0], data.numpy().view(np.float32), width)

    def encode_batch(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        indices, sizes = (
            torch.from_numpy(one).to(rows.device) for one in self.drawn(rows.shape[1], nodes[:, None], step)
        )
        values = rows.gather(1, indices) * sizes
        return values.where(rows.isfinite().all(1, keepdim=True), torch.nan).view(torch.uint8)

    def decode_batch(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        indices, values = torch.from_numpy(self.drawn(width, nodes[:, None], step)[0]), data.view(torch.float32)
        return values.new_zeros((len(data), width)).scatter_(1, indices.to(data.device), values)

    def drawn(self, width: int, node: int | np.ndarray, step: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the indices (k,) that are drawn, ascending, and the sizes (k,) float32 of their parts.

        For nodes (m, 1), the indices are (m, k).
        """
        k = kept(self.ratio, width)
        bounds = np.arange(k + 1) * width // max(k, 1)
        sizes = np.diff(bounds)
        draws = random.keys(self.seed, "random-k", node, step, np.arange(k)) >> np.uint64(32)
        return bounds[:-1] + (draws.astype(np.int64) * sizes >> 32), sizes.astype(np.float32)
