"""The interface of a compressor.

Dimension letters: k nodes of a block, d parameters, b bytes of a row on the wire.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence

import numpy as np
import torch
from torch import Tensor

from kuiper._base.memory import pieces

_VALUES = 1 << 24


class Compressor(ABC):
    """Encodes rows of float32 as bytes, always as many for one width, and decodes any bytes of that size.

    Each row is encoded by itself: its bytes depend on the row, its node and the step, and not on the block that it is
    in. What a compressor draws is keyed by seed, node and step, so that both ends draw the same.

    A row with a value that is not finite is decoded to one that has such a value, too: the receiver's policy on those
    finds it.

    Attributes:
        unbiased: True if E C(x) = x. Others are contractions.
        error_feedback: True if algorithms add the error of a row to the next one, see `ErrorFeedback`.
        runs_on_device: True if `encode` and `decode` take tensors on any device, and return theirs on the same one.
            Otherwise they get tensors on the CPU. A subclass that overrides how rows are coded must set it again.
    """

    unbiased = False
    error_feedback = False
    runs_on_device = False
    _decodes_in_pieces = False
    """True if `_pieces` is implemented. Like `runs_on_device`, it is false for a subclass with its own coding."""

    def __init_subclass__(cls, **options: object) -> None:
        super().__init_subclass__(**options)
        for ability in ("runs_on_device", "_decodes_in_pieces"):
            for base in cls.__mro__:
                if ability in vars(base):
                    break
                if vars(base).keys() & {"encode", "decode", "encode_row", "decode_row"}:
                    setattr(cls, ability, False)
                    break

    def device_for(self, device: torch.device) -> torch.device:
        """Return the device on which rows of this device are encoded and decoded."""
        return device if self.runs_on_device else torch.device("cpu")

    def for_span(self, start: int, stop: int) -> Compressor:
        """Return the compressor for columns start..stop-1 of the rows. Override it if the tensors' layout matters."""
        return self

    @abstractmethod
    def row_bytes(self, width: int) -> int:
        """Return b, the bytes of a row of `width` values."""

    @abstractmethod
    def distortion(self, width: int) -> float:
        """Return the bound c in E ||C(x) - x||^2 <= c ||x||^2, for rows x of `width` values.

        An unbiased C, divided by 1 + c, is a contraction with c / (1 + c) in place of c.
        """

    @abstractmethod
    def encode(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        """Return the bytes (k, b) uint8 of the rows (k, d) float32 of nodes (k,)."""

    @abstractmethod
    def decode(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        """Return rows (k, width) float32 from bytes (k, b) uint8, whoever has made them."""

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        """Decode the bytes (b,) of one row on the CPU, in consecutive pieces that fit the cache.

        The lengths of the pieces are the same for all rows of one width.
        """
        raise NotImplementedError


class RowCompressor(Compressor):
    """A compressor that is written for one row."""

    def encode(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        data = torch.zeros(len(rows), self.row_bytes(rows.shape[1]), dtype=torch.uint8)
        for row, out, node in zip(rows.detach().numpy(), data.numpy(), nodes.tolist(), strict=True):
            self.encode_row(np.ascontiguousarray(row), out, node, step)
        return data

    def decode(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        rows = torch.zeros(len(data), width)
        for one, out, node in zip(data.numpy(), rows.numpy(), nodes.tolist(), strict=True):
            self.decode_row(one, out, node, step)
        return rows

    @abstractmethod
    def encode_row(self, row: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        """Write the bytes of a row (d,) float32 to `out` (b,) uint8, which is zero."""

    @abstractmethod
    def decode_row(self, data: np.ndarray, out: np.ndarray, node: int, step: int) -> None:
        """Write the row that bytes (b,) uint8 stand for to `out` (d,) float32, which is zero."""


class BatchedCompressor(RowCompressor):
    """A compressor with a second implementation for a GPU, which codes many rows at once in the same format.

    A subclass sets `runs_on_device`.
    """

    def encode(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        if rows.is_cpu or not rows.numel():
            return super().encode(rows.cpu(), nodes, step).to(rows.device)
        data = rows.new_empty((len(rows), self.row_bytes(rows.shape[1])), dtype=torch.uint8)
        for some in _batches(*rows.shape):
            data[some] = self.encode_batch(rows[some].detach().contiguous(), nodes[some], step)
        return data

    def decode(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        if data.is_cpu or not (len(data) and width):
            return super().decode(data.cpu(), nodes, step, width).to(data.device)
        rows = data.new_empty((len(data), width), dtype=torch.float32)
        for some in _batches(*rows.shape):
            rows[some] = self.decode_batch(data[some], nodes[some], step, width)
        return rows

    @abstractmethod
    def encode_batch(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        """Compute `encode` with torch operations, for contiguous rows that are not empty."""

    @abstractmethod
    def decode_batch(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        """Compute `decode` with torch operations, for rows that are not empty."""


def _batches(count: int, width: int) -> list[slice]:
    """Split rows into batches of at most _VALUES values, or of one row."""
    size = max(1, _VALUES // width)
    return [slice(start, start + size) for start in range(0, count, size)]


def shapes_in_span(shapes: Sequence[Sequence[int]], start: int, stop: int) -> list[torch.Size]:
    """Return the shapes within columns start..stop-1. A cut tensor keeps its whole rows, and the rest are vectors."""
    found, offset = [], 0
    for shape in shapes:
        size, width = math.prod(shape), math.prod(shape[1:])
        first, last = max(start - offset, 0), min(stop - offset, size)
        if first < last:
            head = min(-first % width, last - first)
            rows, tail = divmod(last - first - head, width)
            parts = [shape] if last - first == size else [(head,), (rows, *shape[1:]), (tail,)]
            found += [torch.Size(part) for part in parts if math.prod(part)]
        offset += size
    return found


def piece_bounds(width: int) -> list[tuple[int, int]]:
    """Return the start and stop of each piece of a row. Codes of less than 8 bits fill whole bytes in every piece."""
    size = pieces.PIECE + -pieces.PIECE % 8
    return [(start, min(start + size, width)) for start in range(0, width, size)]


def sparse_pieces(indices: np.ndarray, values: np.ndarray, width: int) -> Iterator[Tensor]:
    """Iterate over the pieces of a row that has `values` (k,) at sorted `indices` (k,), and zeros elsewhere."""
    bounds = piece_bounds(width)
    for (start, stop), (first, last) in zip(bounds, np.searchsorted(indices, bounds), strict=True):
        piece = np.zeros(stop - start, np.float32)
        piece[indices[first:last] - start] = values[first:last]
        yield torch.from_numpy(piece)


def kept(ratio: float, width: int) -> int:
    """Return the number of values that a part of a row has: at least one, unless the row has none."""
    return min(width, max(1, round(ratio * width)))
