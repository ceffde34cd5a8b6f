"""PowerSGD for all-reduce: nodes average their factors, so the traffic of a node does not grow with their number.

Dimension letters: k nodes of a block, d parameters, (n, m) shape of a matrix, r rank.
"""

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from kuiper import random
from kuiper._base.memory.pieces import Sink
from kuiper.compression.base import Compressor
from kuiper.compression.power_sgd import PowerSGD, product_in_pieces
from kuiper.compression.split import SplitCompressor

WARM_START = "compression warm start"
"""Name of the last mean of Q in a worker's state."""


class AllReducePowerSGD(PowerSGD):
    """PowerSGD as its paper defines it, for the algorithm `all_reduce`.

    For the matrix M of each node and the Q of the step before, the nodes average M Q. P is an orthonormal basis of that
    mean. They then average M^T P, which is the new Q, and apply P Q^T. Each node keeps (I - P P^T) M as its error.
    Parameters that are not compressed are averaged with M Q.

    The steps equal those of PyTorch's `powerSGD_hook` with warm start and error feedback, up to rounding. That hook
    keeps M - P Q^T as a node's error, which has the same mean over the nodes.

    References:
        Vogels, Karimireddy & Jaggi 2019, algorithms 1 and 2.
    """


class _Part(NamedTuple):
    """A parameter: its place in a row, and that of its values in the two messages. Rank 0 means not compressed."""

    n: int
    m: int
    rank: int
    row: slice
    first: slice
    second: slice


class PowerIteration:
    """The arithmetic of `AllReducePowerSGD` around its two means. Factors are stored transposed, as (r, n) and (r, m).

    The rows (k, d) must be aligned, see `kuiper._base.memory.buffers.aligned_like`, for results that do not depend on a
    node's position in its block.

    Attributes:
        widths: the values of the first and of the second message.
    """

    def __init__(self, compressor: PowerSGD, width: int, device: torch.device) -> None:
        self._parts: list[_Part] = []
        row = first = second = slice(0, 0)
        for n, m, rank, _ in compressor.parts(width):
            row, first, second = _next(row, n * m), _next(first, n * (rank or m)), _next(second, rank * m)
            self._parts.append(_Part(n, m, rank, row, first, second))
        self.widths = first.stop, second.stop
        draws = random.normals(compressor.seed, "power-sgd-start", 0, 0, np.arange(second.stop))
        self._random = torch.from_numpy(draws).float().to(device)

    @classmethod
    def of(cls, compressor: Compressor | None, width: int, device: torch.device) -> PowerIteration | None:
        """Return the iteration of a job's compressor, or None if that is of another kind."""
        inner = compressor.compressor if isinstance(compressor, SplitCompressor) else compressor
        return cls(inner, width, device) if isinstance(inner, AllReducePowerSGD) else None

    def first_message(self, rows: Tensor, warm_start: Tensor) -> Tensor:
        """Return M Q of each node, and its values that are not compressed.

        Args:
            warm_start: the last mean of the second messages. Random numbers replace columns of Q that are zero.
        """
        message = rows.new_empty((len(rows), self.widths[0]))
        for n, m, rank, span, first, second in self._parts:
            if not rank:
                message[:, first] = rows[:, span]
                continue
            q = warm_start[second].view(rank, m)
            scale = q.abs().amax(1, keepdim=True)  # else M Q has the square of the gradient's size, and may underflow
            q = torch.where((scale > 0) & scale.isfinite(), q / scale, self._random[second].view(rank, m))
            for row, out in zip(rows, message, strict=True):
                out[first] = (q @ row[span].view(n, m).T).flatten()
        return message

    def second_message(self, rows: Tensor, mean: Tensor, keep_errors: bool) -> Tensor:
        """Return M^T P of each node.

        Args:
            mean: of the first messages; P replaces M Q in it.
            keep_errors: True to overwrite the rows with their errors.
        """
        message = rows.new_empty((len(rows), self.widths[1]))
        for n, m, rank, span, first, second in self._parts:
            if not rank:
                if keep_errors:
                    rows[:, span] = 0
                continue
            p = torch.linalg.qr(mean[first].view(rank, n).T.double()).Q.T.float().contiguous()
            mean[first] = p.flatten()
            for row, out in zip(rows, message, strict=True):
                matrix = row[span].view(n, m)
                q = p @ matrix
                out[second] = q.flatten()
                if keep_errors:
                    matrix.addmm_(p.T, q, alpha=-1)
        return message

    def deliver(self, first_mean: Tensor, second_mean: Tensor, sink: Sink) -> None:
        """Pass P Q^T and the means that were not compressed to a sink."""
        offset = 0
        for piece in self._pieces(first_mean, second_mean):
            sink(offset, piece)
            offset += len(piece)

    def _pieces(self, first_mean: Tensor, second_mean: Tensor) -> Iterator[Tensor]:
        for n, m, rank, _, first, second in self._parts:
            if rank:
                yield from product_in_pieces(first_mean[first].view(rank, n).T, second_mean[second].view(rank, m))
            elif m:
                yield first_mean[first]


def _next(span: slice, length: int) -> slice:
    return slice(span.stop, span.stop + length)
