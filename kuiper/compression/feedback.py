"""Error feedback: what compression left out of a row is added to the next one."""

import math
from collections.abc import Callable, Mapping

import numpy as np
import torch
from torch import Tensor

from kuiper._base.memory.pieces import is_large, spans

ERROR = "compression error"
"""Name of the errors in a worker's state."""
_ROUNDING = 1 + 1e-6


class ErrorFeedback:
    """The errors of a block of nodes: v = x + e is sent, receivers get C(v), and e becomes v - C(v).

    A biased compressor alone may stop far from the optimum, or diverge; with its error it converges like plain SGD.

        feedback = ErrorFeedback(state, link.nodes)
        rows = feedback.corrected(nodes, rows)
        sent = await link.send(channel, step, nodes, rows, along=edges)
        feedback.keep(nodes, rows, sent)

    The errors are of gradients, and not of steps as in the paper: where the learning rate changes, what was left out
    counts with the rate of the step at which it is sent.

    Args:
        state: of the block; its entry ERROR (k, d) is changed in place. Without one, rows are sent as they are.
        block: (k,) the nodes, ascending.

    References:
        Seide et al. 2014; Karimireddy et al. 2019, algorithm 2.
    """

    def __init__(self, state: Mapping[str, Tensor], block: np.ndarray) -> None:
        self._error = state.get(ERROR)
        self._block = block

    def corrected(self, nodes: np.ndarray, rows: Tensor) -> Tensor:
        """Return the rows (m, d) of some nodes (m,) with their errors."""
        return rows if self._error is None else rows + self._error[self._index(nodes)]

    def keep(self, nodes: np.ndarray, rows: Tensor, sent: Callable[[], Tensor]) -> None:
        """Keep the errors of these nodes.

        The error of a contraction is no longer than the row. Where it is, or is not finite, the row was not finite, or
        an attack at the sender took its place: then the node begins again with 0, and the next row is not lost too.

        Args:
            rows: (m, d) from `corrected`.
            sent: returns them (m, d) as the receivers get them.
        """
        if self._error is None:
            return
        if rows.is_cpu and is_large(rows.shape[1]):
            for index, row, received in zip(self._index(nodes).tolist(), rows, sent(), strict=True):
                residual = Residual(self._error[index].copy_(row))
                residual.subtract(0, received)
                residual.finish()
            return
        error = rows - sent()
        longest = torch.linalg.vector_norm(rows, dim=1, dtype=torch.float64) * _ROUNDING
        valid = torch.linalg.vector_norm(error, dim=1, dtype=torch.float64) <= longest
        self._error[self._index(nodes)] = torch.where((valid & longest.isfinite())[:, None], error, 0.0)

    def _index(self, nodes: np.ndarray) -> Tensor:
        return torch.from_numpy(np.searchsorted(self._block, nodes))


class Residual:
    """Turns a large row (d,) on the CPU into its error in place, by the rule of `ErrorFeedback.keep`."""

    def __init__(self, row: Tensor) -> None:
        self._row = row
        self._squares = np.zeros(2)

    def subtract(self, offset: int, received: Tensor) -> None:
        """Subtract a piece of the row as its receivers get it."""
        for span in spans(len(received), received):
            piece = self._row[offset + span.start : offset + span.stop]
            self._squares[0] += torch.linalg.vector_norm(piece, dtype=torch.float64).item() ** 2
            piece.sub_(received[span])
            self._squares[1] += torch.linalg.vector_norm(piece, dtype=torch.float64).item() ** 2

    def finish(self) -> None:
        """Discard an error that is longer than its row, or not finite."""
        before, after = np.sqrt(self._squares).tolist()
        if not (after <= before * _ROUNDING and math.isfinite(before)):
            self._row.zero_()
