"""Gradients that a block of workers computes once, where several servers ask at the same model."""

from collections import deque

import numpy as np
import torch

from kuiper._base.memory.buffers import empty_like
from kuiper.learner import Learner
from kuiper.link import Request

Answer = tuple[torch.Tensor, np.ndarray]


class Answers:
    """Answers to the requests of a step, given again to who asks the same nodes at a model of the same bits.

    Honest servers that have agreed on their models hold the same one. The virtual clock charges every answer all the
    same: it decides which ones count before any is computed.

    Args:
        learner: computes the gradients.
        kept: models whose answers are kept, the last ones; 0 to compute each answer anew.
    """

    def __init__(self, learner: Learner, kept: int) -> None:
        self._learner = learner
        self._step = 0
        self._kept: deque[tuple[torch.Tensor, dict[tuple[int, ...], Answer]]] = deque(maxlen=kept)
        """The bits of a model, and the answers by the nodes that were asked: a few of a block at a time."""
        self._last: tuple[torch.Tensor, dict[tuple[int, ...], Answer]] | None = None

    def gradients(self, request: Request) -> Answer:
        """Return the gradients (k, d) and losses (k,) of a request's nodes, which the caller must not change."""
        if request.step != self._step:
            self._step = request.step
            self._kept.clear()
            self._last = None
        if self._last is None or self._last[0] is not request.row:  # a block is asked a few nodes at a time
            self._last = request.row, self._answers_at(request.row.view(torch.int32))
        answers, nodes = self._last[1] if self._kept.maxlen else {}, tuple(request.nodes.tolist())
        if nodes not in answers:
            answers[nodes] = self._learner.gradients(request.row, request.nodes, batch=request.step)
        return answers[nodes]

    def _answers_at(self, bits: torch.Tensor) -> dict[tuple[int, ...], Answer]:
        answers = next((answers for model, answers in self._kept if torch.equal(model, bits)), None)
        if answers is None:
            answers = {}
            if self._kept.maxlen:
                self._kept.append((empty_like(bits).copy_(bits), answers))
        return answers
