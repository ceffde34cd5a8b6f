"""The parameter server, with any aggregator and quorum (AggregaThor's protocol)."""

from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper._base.memory.buffers import empty, empty_like
from kuiper._base.memory.pieces import is_large
from kuiper._base.memory.transfer import upload
from kuiper._base.roles import SERVER, WORKER
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.aggregation.sums import adding_to, divided
from kuiper.algorithms.base import Gather
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.server import ServerAlgorithm
from kuiper.algorithms.synchronous.momentum import MomentumRows, RootWorker
from kuiper.compression import ErrorFeedback
from kuiper.learner import Learner
from kuiper.link import EDGE, SHARED, SUM, Channel, Gathered, Link, Request
from kuiper.optim import State
from kuiper.optim.in_place import step_in_place
from kuiper.optim.worker_momentum import Damped, WorkerMomentum
from kuiper.topology import Exchange


class ParameterServer(ServerAlgorithm):
    """theta <- theta - eta rule(g_1, ..., g_q), with the first q gradients at theta. Later ones are dropped.

    Args:
        worker_momentum: kept by each worker and sent in place of its gradient; a number is the beta of `Damped`.
    """

    def __init__(self, job: JobParts, *, worker_momentum: WorkerMomentum | float = 0.0, **base: Any) -> None:
        super().__init__(job, **base)
        if isinstance(worker_momentum, int | float):
            worker_momentum = Damped(beta=worker_momentum)
        self.momentum_rows = MomentumRows(job.learner, worker_momentum)
        self._worker_momentum = worker_momentum

    @cached_property
    def sums(self) -> bool:
        """True if simulated workers hand over the sum of their gradients, which has the bits that `average` adds up.

        A large model then takes the same memory for any number of workers. A subclass may read single gradients.
        """
        job = self.job
        linear = job.averages and type(self) is ParameterServer
        unchanged = job.compressor is None and job.row_dtype == torch.float32 and not len(job.byzantine)
        wanted = job.in_process and is_large(job.learner.size)
        return wanted and linear and unchanged and self.momentum_rows.is_plain and job.on_nan is None

    def aggregate(self, step: int, gathered: Gathered, f: int, rule: Rule | SplitRule | None = None) -> torch.Tensor:
        if self.sums:
            return divided(gathered.rows[0], len(gathered.nodes), self.job.theta.dtype)
        return super().aggregate(step, gathered, f, rule)

    @cached_property
    def gradient(self) -> Channel:
        columns, layout = ("loss", *self._number_columns), SUM if self.sums else EDGE
        given_up = type(self) is ParameterServer and not self.stateful  # A subclass may keep what it has sent.
        return self.gradient_channel(SERVER, layout, work=self.momentum_rows.work, columns=columns, _given_up=given_up)

    @cached_property
    def model(self) -> Channel:
        return Channel("model", 1, self.job.learner.size, SERVER, WORKER, SHARED, reply=self.gradient)

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (self.model, self.gradient)

    @property
    def stateful(self) -> bool:
        return self.momentum_rows.stateful or self.corrects_errors or self._keeps_own_state

    def _optimizer_state(self, role: str) -> tuple[str, Collection[str]]:
        if role == "work":
            return "worker_momentum", self.momentum_rows.init(1, self.job.theta)
        return super()._optimizer_state(role)

    def typical_gathers(self, nodes: np.ndarray) -> Iterator[Gather]:
        if self.hosts_server(nodes) and self.model.reply and not self.sums:
            yield Gather(self.model.reply, self.job.quorum or len(self.job.senders), self.job.rule, self.job.f)

    def make_root(self, learner: Learner) -> RootWorker:
        return RootWorker(learner, self._worker_momentum, self.job.theta)

    async def serve(self, link: Link) -> None:
        job, n = self.job, len(self.job.nodes)
        star, minimum = Exchange.complete(link.nodes, job.senders), min(n - job.f, job.quorum or n)
        async for step, server in self.server_steps(link, job.optimizer.init(job.theta)):
            theta, state = server.theta, server.state
            received = await self.send_and_gather(link, self.model, step, theta[None], star, job.quorum, minimum)
            with self.aggregating(server, received.of(int(link.nodes[0]))) as gradients:
                server.aggregate = self.aggregate(step, gradients, job.f)
                lr_scale = self.lr_scale(step)
                server.theta, server.state = step_in_place(job.optimizer, theta, server.aggregate, state, lr_scale)
            del received, gradients, theta  # before the next step allocates its own

    async def work(self, link: Link) -> None:
        job, workers = self.job, len(link.nodes)
        state = self.begin("work", link, self.momentum_rows.init(workers, job.theta) | self.errors(workers))
        feedback, stateful = ErrorFeedback(state, link.nodes), self.stateful
        async for request in link.requests(self.model, job.learner.chunk_size):
            job.checkpoints.reached = request.step
            if stateful:
                self.keep("work", link, request.step - 1, state)
            if not len(request.nodes):
                continue
            with job.recorder.phase("compute"):
                rows, losses = self._answer(request, state, link.nodes)
            await self.send_reply(link, request, rows, {"loss": losses}, feedback)
            del rows  # before the next ones are computed
        await self._after_requests(link)
        if stateful:
            self.keep("work", link, self._last_step, state)

    def _answer(self, request: Request, state: State, block: np.ndarray) -> tuple[torch.Tensor, np.ndarray]:
        if self._only_honest and (honest := self.honest(request.nodes)).any():
            return self._honest_gradients(request, honest)
        if not self.sums:
            return self.momentum_rows.compute(state, block, request.row, request.nodes, request.step)
        total = empty_like(request.row, torch.float64).zero_()
        return total[None], self.job.learner.stream(
            request.row, request.nodes, request.step, lambda _: adding_to(total)
        )

    @cached_property
    def _only_honest(self) -> bool:
        """True in a simulation where an omniscient attack replaces attackers' gradients before anything reads them."""
        job = self.job
        unread = type(self) is ParameterServer and not self.stateful and job.compressor is None
        return job.in_process and unread and job.learner.batches.adversary.acts_on == "gather"

    def _honest_gradients(self, request: Request, honest: np.ndarray) -> tuple[torch.Tensor, np.ndarray]:
        """Compute the gradients and losses of a request's honest nodes. An attacker gets those of a neighbour.

        The last node is computed too where that could change bits: it keys the global generators, from which the
        user's optimizer may draw, and it is part of a batched call.
        """
        computed = honest.copy()
        computed[-1] |= self.job.own_update_rule or self.job.learner.engine != "sequential"
        rows, losses = self.job.learner.gradients(request.row, request.nodes[computed], batch=request.step)
        if computed.all():
            return rows, losses
        source = np.minimum(computed.cumsum() - computed, len(rows) - 1)
        out = empty((len(source), rows.shape[1]), rows)
        return torch.index_select(rows, 0, upload(torch.from_numpy(source), rows.device), out=out), losses[source]
