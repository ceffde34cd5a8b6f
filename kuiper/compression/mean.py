"""The mean of compressed rows, computed piece by piece so that no row is ever decoded as a whole."""

from collections.abc import Mapping

import numpy as np
from torch import Tensor

from kuiper._base.memory.pieces import Sink
from kuiper.aggregation.sums import ordered_mean
from kuiper.compression.base import Compressor
from kuiper.compression.feedback import Residual


def mean_in_pieces(
    compressor: Compressor,
    data: Tensor,
    nodes: np.ndarray,
    step: int,
    width: int,
    sink: Sink,
    own: Mapping[int, Tensor],
) -> None:
    """Pass the `ordered_mean` of the decoded rows to a sink.

    Args:
        data: (m, b) on the CPU, the bytes of the `nodes` (m,).
        own: by node, rows (width,) as they were before encoding. They are overwritten with their errors.
    """
    senders = nodes.tolist()
    residuals = {senders.index(node): Residual(row) for node, row in own.items()}
    streams = [compressor._pieces(row, node, step, width) for row, node in zip(data, senders, strict=True)]
    offset = 0
    for pieces in zip(*streams, strict=True):
        for index, residual in residuals.items():
            residual.subtract(offset, pieces[index])
        sink(offset, ordered_mean(pieces))
        offset += len(pieces[0])
    for residual in residuals.values():
        residual.finish()
