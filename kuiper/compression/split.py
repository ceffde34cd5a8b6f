"""A compressor for rows that hold BatchNorm statistics behind the parameters, which travel as they are."""

from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor

from kuiper.compression.base import Compressor


class SplitCompressor(Compressor):
    """A compressor of the first `parameters` columns; the others are sent as float32.

    The others are changes of BatchNorm's running statistics. They are few, their size has nothing to do with that of
    gradients, and a variance whose change is lost or overdone may become negative.
    """

    def __init__(self, compressor: Compressor, parameters: int) -> None:
        self.compressor = compressor
        self.parameters = parameters
        self.unbiased = compressor.unbiased
        self.error_feedback = compressor.error_feedback
        self.runs_on_device = compressor.runs_on_device
        self._decodes_in_pieces = compressor._decodes_in_pieces

    def for_span(self, start: int, stop: int) -> Compressor:
        inner = self.compressor.for_span(start, min(stop, self.parameters))
        return inner if stop <= self.parameters else SplitCompressor(inner, self.parameters - start)

    def row_bytes(self, width: int) -> int:
        first = min(self.parameters, width)
        return 4 * (width - first) + self.compressor.row_bytes(first)

    def distortion(self, width: int) -> float:
        return self.compressor.distortion(min(self.parameters, width))

    def encode(self, rows: Tensor, nodes: np.ndarray, step: int) -> Tensor:
        parameters, statistics = rows.tensor_split((self.parameters,), dim=1)
        exact = statistics.contiguous().view(torch.uint8)
        return torch.cat([exact, self.compressor.encode(parameters, nodes, step)], dim=1)

    def decode(self, data: Tensor, nodes: np.ndarray, step: int, width: int) -> Tensor:
        first = min(self.parameters, width)
        exact, encoded = data.tensor_split((4 * (width - first),), dim=1)
        statistics = torch.empty(len(data), width - first, device=data.device)
        statistics.view(torch.uint8).copy_(exact)
        return torch.cat([self.compressor.decode(encoded, nodes, step, first), statistics], dim=1)

    def _pieces(self, data: Tensor, node: int, step: int, width: int) -> Iterator[Tensor]:
        first = min(self.parameters, width)
        exact, encoded = data.tensor_split((4 * (width - first),))
        yield from self.compressor._pieces(encoded, node, step, first)
        yield exact.clone().view(torch.float32)
