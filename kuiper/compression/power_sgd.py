"""PowerSGD: matrices of low rank."""

import copy
from collections.abc import Iterator, Sequence

import numpy as np
import torch
from torch import Tensor

from kuiper import random
from kuiper._base.memory.pieces import is_large, spans
from kuiper.compression.base import BatchedCompressor, shapes_in_span


class PowerSGD(BatchedCompressor):
    """Send a matrix of rank r in place of each parameter with several dimensions: its projection on r directions.

    With M (n, m) and Q (m, r), P is an orthonormal basis of M Q, and P and M^T P are sent (float32, parameter after
    parameter). Parameters for which that is no less, such as biases, and values behind the parameters are sent as they
    are.

    In the paper Q is M^T P of the step before, a state of each node. Here it is M^T M times random numbers, drawn by
    seed, node and step: one iteration more, and no state. The paper's all-reduce of P is left out, because aggregators
    and peers need single rows; see `AllReducePowerSGD` for it.

    Args:
        rank: r.
        shapes: of the model's parameters, in the order of a row; dimensions after the first count as one.
        seed: of the job.
        error_feedback: see `Compressor`.

    References:
        Vogels, Karimireddy & Jaggi 2019, algorithm 1.
    """

    runs_on_device = True
    _decodes_in_pieces = True

    def __init__(
        self, rank: int = 2, shapes: Sequence[Sequence[int]] = (), seed: int = 0, error_feedback: bool = True
    ) -> None:
        self.rank = rank
        self.shapes = _as_matrices(shapes)
        self.seed = seed
        self.error_feedback = error_feedback

    def for_span(self, start: int, stop: int) -> PowerSGD:
        """Treat the whole rows that a matrix has within the span as a matrix, and send its cut rows as they are."""
        part = copy.copy(self)
        part.shapes = _as_matrices(shapes_in_span(self.shapes, start, stop))
        return part

    def row_bytes(self, width: int) -> int:
        return 4 * sum(size for *_, size in self.parts(width))

    def distortion(self, width: int) -> float:
        """Return 1: a projection is never longer, and how much shorter depends on the spectrum."""
        return 1.0

    def parts(self, width: int) -> Iterator[tuple[int, int, int, int]]:
        """Iterate over the parts of a row: (n, m, rank, floats sent); rank 0 and n = 1 for what is sent as it is."""
        plain = width
        for n, m in self.shapes:
            rank = min(self.rank, n, m)
            if rank * (n + m) < n * m <= plain:
                yield n, m, rank, rank * (n + m)
            else:
                yield 1, min(n * m, plain), 0, min(n * m, plain)
            plain = max(0, plain - n * m)
        yield 1, plain, 0, plain

    def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        self._encode(torch.from_numpy(row), torch.from_numpy(out.view(np.float32)), node, step)

    def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        for piece in self._pieces(torch.from_numpy(data), node, step, len(out)):
            out[: len(piece)], out = piece.numpy(), out[len(piece) :]

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        floats = torch.from_numpy(data.numpy().view(np.float32))
        for n, m, rank, size in self.parts(width):
            sent, floats = floats.tensor_split((size,))
            if rank:
                basis, weights = sent.double().tensor_split((n * rank,))
                yield from product_in_pieces(basis.view(n, rank), weights.view(m, rank).T)
            elif size:
                yield sent

    def encode_batch(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        floats = rows.new_empty((len(rows), self.row_bytes(rows.shape[1]) // 4))
        self._encode(rows, floats, nodes[:, None], step)
        return floats.view(torch.uint8)

    def decode_batch(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        rows = data.new_empty((len(data), width), dtype=torch.float32)
        values, floats = rows, data.view(torch.float32)
        for n, m, rank, size in self.parts(width):
            part, values = values.tensor_split((n * m,), dim=-1)
            sent, floats = floats.tensor_split((size,), dim=-1)
            if rank:
                basis, weights = sent.double().tensor_split((n * rank,), dim=-1)
                product = basis.unflatten(-1, (n, rank)) @ weights.unflatten(-1, (m, rank)).mT
                part.unflatten(-1, (n, m)).copy_(product)
            else:
                part.copy_(sent)
        return rows

    def _encode(self, values: Tensor, floats: Tensor, node: int | np.ndarray, step: int) -> None:
        """Write what is sent of the row (d,) of a node, or of the rows (k, d) of nodes (k, 1), to `floats`."""
        for index, (n, m, rank, size) in enumerate(self.parts(values.shape[-1])):
            part, values = values.tensor_split((n * m,), dim=-1)
            sent, floats = floats.tensor_split((size,), dim=-1)
            if not rank:
                sent.copy_(part)
                continue
            matrix = part.unflatten(-1, (n, m))
            draws = random.normals(self.seed, "power-sgd", node, step, index, np.arange(m * rank))
            start = torch.from_numpy(draws).to(matrix.device).unflatten(-1, (m, rank))
            factors = _factors_in_pieces if matrix.dim() == 2 and is_large(n * m) else _factors
            basis, weights = factors(matrix, start)
            sent[..., : n * rank].unflatten(-1, (n, rank)).copy_(basis)
            sent[..., n * rank :].unflatten(-1, (m, rank)).copy_(weights)


def product_in_pieces(left_nr: Tensor, right_rm: Tensor) -> Iterator[Tensor]:
    """Iterate over the flat product of two factors in float32, a few rows at a time."""
    for rows in spans(len(left_nr), left_nr, rows=right_rm.shape[1]):
        yield (left_nr[rows] @ right_rm).float().flatten()


def _factors(matrix: Tensor, start: Tensor) -> tuple[Tensor, Tensor]:
    """Return P (..., n, r) and M^T P (..., m, r) of matrices (..., n, m) in float64, from a start (..., m, r)."""
    matrix = matrix.double()
    basis = torch.linalg.qr(matrix @ (matrix.mT @ (matrix @ start))).Q
    return basis, matrix.mT @ basis


def _factors_in_pieces(matrix: Tensor, start: Tensor) -> tuple[Tensor, Tensor]:
    """Compute `_factors` of one matrix in three passes, without a float64 copy of it."""
    tiles, start = list(spans(len(matrix), matrix, rows=2 * matrix.shape[1])), start.T.contiguous()
    near, weights = torch.zeros_like(start), torch.zeros_like(start)
    for rows in tiles:
        tile = matrix[rows].double()
        near.addmm_((tile @ start.T).T, tile)
    basis = torch.linalg.qr(torch.cat([matrix[rows].double() @ near.T for rows in tiles])).Q
    for rows in tiles:
        weights.addmm_(basis[rows].T, matrix[rows].double())
    return basis, weights.T


def _as_matrices(shapes: Sequence[Sequence[int]]) -> list[tuple[int, int]]:
    return [(int(np.prod(shape[:1])), int(np.prod(shape[1:]))) for shape in shapes]
