"""The skeleton of synchronous training with a server: the channels, and workers that answer with gradients."""

from __future__ import annotations

from functools import cached_property
from typing import Any

from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.server import ServerAlgorithm
from kuiper.algorithms.synchronous.momentum import MomentumRows
from kuiper.compression import ErrorFeedback
from kuiper.link import SHARED, Channel, Link
from kuiper.optim.worker_momentum import Damped, WorkerMomentum
from kuiper.roles import SERVER, WORKER


class SynchronousMethod(ServerAlgorithm):
    """Workers that compute one gradient per step at the server's model. A method implements `serve`.

    Args:
        worker_momentum: kept by each worker and sent in place of its gradient; a number is the beta of `Damped`.
    """

    def __init__(self, job: JobParts, *, worker_momentum: WorkerMomentum | float = 0.0, **base: Any) -> None:
        super().__init__(job, **base)
        if isinstance(worker_momentum, int | float):
            worker_momentum = Damped(beta=worker_momentum)
        self.momentum_rows = MomentumRows(job.learner, worker_momentum)

    @cached_property
    def gradient(self) -> Channel:
        return self.gradient_channel(SERVER, work=self.momentum_rows.work)

    @cached_property
    def model(self) -> Channel:
        return Channel("model", 1, self.job.learner.size, SERVER, WORKER, SHARED, reply=self.gradient)

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (self.model, self.gradient)

    @property
    def stateful(self) -> bool:
        return self.momentum_rows.stateful or self.corrects_errors

    def warm_up(self) -> None:
        self._warm_up(self.job.quorum or len(self.job.senders), self.job.f)

    async def work(self, link: Link) -> None:
        job, workers = self.job, len(link.nodes)
        state = self.begin("work", link, self.momentum_rows.init(workers, job.theta) | self.errors(workers))
        feedback = ErrorFeedback(state, link.nodes)
        async for request in self.worker_requests(link, state, job.learner.chunk_size):
            with job.recorder.phase("compute"):
                rows, losses = self.momentum_rows.compute(state, link.nodes, request.row, request.nodes, request.step)
            await self.send_reply(link, request, rows, {"loss": losses}, feedback)
