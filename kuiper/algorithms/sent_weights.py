"""Requests in which each client gets weights of its own.

The weights are then left out of the row that all clients share. They lead each client's attachment as raw float32
values, padded to a multiple of 8 bytes, and its message follows.
"""

from dataclasses import dataclass, replace

import numpy as np
import torch

from kuiper.boundary.messages import check
from kuiper.errors import ProtocolError
from kuiper.link import Request


@dataclass(frozen=True)
class SentWeights:
    """The layout of attachments that begin with `size` weights; 0 if all clients get the same ones."""

    size: int

    @property
    def nbytes(self) -> int:
        return 4 * (self.size + self.size % 2)

    def joined(self, weights: torch.Tensor, message: np.ndarray) -> np.ndarray:
        """Return the attachment for weights (d,) and a packed message."""
        if not self.size:
            return message
        attachment = np.zeros(self.nbytes + len(message), np.uint8)
        self.weights(attachment).copy_(weights)
        attachment[self.nbytes :] = message
        return attachment

    def weights(self, attachment: np.ndarray) -> torch.Tensor:
        """Return a view (d,) of the weights."""
        return torch.from_numpy(attachment[: 4 * self.size].view(np.float32))

    def message(self, attachment: np.ndarray) -> np.ndarray:
        """Return a view of the packed message."""
        return attachment[self.nbytes :]

    def check(self, attachment: np.ndarray) -> None:
        """Raise ProtocolError if an attachment from another process is malformed."""
        if len(attachment) < self.nbytes:
            raise ProtocolError(f"a request has {len(attachment):,} bytes, and its weights need {self.nbytes:,}")
        if len(message := self.message(attachment)):
            check(message)

    def opened(self, request: Request) -> Request:
        """Return a request with a whole row (k, width) for each of its clients, and only their messages attached."""
        assert request.attached is not None
        attached = {node: request.attached[node] for node in request.nodes.tolist()}
        rows = request.row.new_empty(len(attached), self.size + len(request.row))
        rows[:, self.size :] = request.row
        for row, attachment in zip(rows, attached.values(), strict=True):
            row[: self.size] = self.weights(attachment)
        return replace(request, row=rows, attached={node: self.message(each) for node, each in attached.items()})
