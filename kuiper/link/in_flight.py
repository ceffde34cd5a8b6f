"""The open requests of an asynchronous server."""

from abc import ABC, abstractmethod

import numpy as np
import torch

from kuiper.errors import QuorumLost
from kuiper.link.channel import Channel
from kuiper.link.gathered import Gathered
from kuiper.link.transport.attendance import SEE_LOGS
from kuiper.link.transport.base import Message


class Working(ABC):
    """Answers that nodes work on, or that have come and are not collected yet.

    Attributes:
        request: the newest one.
        state: all that a checkpoint needs to go on.
        models: the rows (d,) of the open requests, by step. The wall clock has them only if it `keeps_models`.
    """

    request: Message
    state: dict[str, torch.Tensor]
    models: dict[int, torch.Tensor]
    keeps_models = False
    _waiting = np.empty(0, np.int64)

    @property
    @abstractmethod
    def working(self) -> np.ndarray:
        """The nodes, ascending."""

    @abstractmethod
    async def collect(self, channel: Channel, count: int, concurrency: int | None, oldest: int) -> Gathered:
        """Return the first answers that come, see `Link.collect`."""

    def ask(self, request: Message, nodes: np.ndarray) -> None:
        """Queue nodes (k,) for a request, in this order; they replace those that have not begun yet."""
        self.request, self._waiting = request, nodes

    def free(self, nodes: np.ndarray, concurrency: int) -> np.ndarray:
        """Return those of the nodes that may be asked, where `concurrency` nodes work at once."""
        return np.setdiff1d(np.sort(nodes), self.working, assume_unique=True)

    def _dequeue(self, concurrency: int | None, running: int) -> np.ndarray:
        """Take as many nodes from the queue as may begin now."""
        free = len(self._waiting) if concurrency is None else max(0, concurrency - running)
        nodes, self._waiting = self._waiting[:free], self._waiting[free:]
        return nodes

    def _nobody(self, channel: Channel) -> QuorumLost:
        return QuorumLost(f"{channel.name}, {channel.unit} {self.request.step}: no node works on an answer", SEE_LOGS)
