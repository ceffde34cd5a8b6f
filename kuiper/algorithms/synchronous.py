"""Synchronous training: a parameter server with any rule and quorum, and all-reduce."""

from __future__ import annotations

import math
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper.aggregation.sums import finite_rows, ordered_mean
from kuiper.algorithms.base import Algorithm, JobParts
from kuiper.algorithms.momentum import MomentumRows
from kuiper.algorithms.peers import PeerAlgorithm
from kuiper.compression import ErrorFeedback
from kuiper.link import EDGE, SHARED, Channel, Link
from kuiper.optim import State
from kuiper.optim.worker_momentum import Damped, WorkerMomentum
from kuiper.roles import SERVER, WORKER
from kuiper.topology import Exchange


class ParameterServer(Algorithm):
    """Model out, gradients in, the rule, one optimiser step (AggregaThor's protocol).

    With quorum q the server waits for the fastest q rows; a late row is dropped and counted.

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
        learner = self.job.learner
        return Channel(
            "gradient",
            2,
            learner.size,
            WORKER,
            SERVER,
            EDGE,
            dtype=self.job.row_dtype,
            compressor=self.job.compressor,
            columns=("loss",),
            work=self.momentum_rows.work,
        )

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

    async def serve(self, link: Link) -> None:
        job, phase = self.job, self.job.recorder.phase
        state = self.begin("serve", link, {"theta": job.theta, **job.optimizer.init(job.theta)})
        theta = state.pop("theta")
        minimum = min(len(job.nodes) - job.f, job.quorum or len(job.nodes))
        [server], star = link.nodes.tolist(), Exchange.complete(link.nodes, job.senders)
        self.evaluate_first(link, theta)
        for step in self.steps():
            with phase("communicate"):
                await link.send(self.model, step, link.nodes, theta[None], along=star)
            with phase("wait"):
                received = await link.gather(self.gradient, step, star.back, job.quorum, job.deadline, minimum)
                gathered = received.of(server)
            with phase("aggregate"), self.received(link, step, gathered) as (rows, loss):
                direction = self.aggregate(step, rows, job.f)
                theta, state = job.optimizer.step(theta, direction, state, self.lr_scale(step))
            self.record_model(link, step, theta, loss=loss, **self.under_attack(rows, direction))
            if self.evaluates(step):
                self.evaluate(link, step, theta)
            self.keep("serve", link, step, {"theta": theta, **state}, gathered.nodes)

    async def work(self, link: Link) -> None:
        job, phase = self.job, self.job.recorder.phase
        state: State = {}
        if self.stateful:
            state = self.begin(
                "work", link, self.momentum_rows.init(len(link.nodes), job.theta) | self.errors(len(link.nodes))
            )
        feedback = ErrorFeedback(state, link.nodes)
        async for request in link.requests(self.model, job.learner.chunk_size):
            self.keep("work", link, request.step - 1, state)
            if not len(request.nodes):
                continue
            with phase("compute"):
                rows, losses = self.momentum_rows.compute(state, link.nodes, request.row, request.nodes, request.step)
            with phase("communicate"):
                rows = feedback.corrected(request.nodes, rows)
                sent = await link.send(
                    self.gradient, request.step, request.nodes, rows, along=request.back, columns={"loss": losses}
                )
                feedback.keep(request.nodes, rows, sent)
            self.record(link, request.step, nodes=len(losses), loss=float(losses.mean()))


class AllReduce(PeerAlgorithm):
    """g <- mean of all gradients, then every peer takes the same optimiser step.

    The same as one process at the aggregate batch; all peers hold the same model. With `on_nan: drop` the mean is
    over the gradients that are finite.

    Compressed rows cannot be added on their way: with a compressor every peer sends its row to all others.
    """

    @cached_property
    def gradient(self) -> Channel:
        return Channel("gradient", 1, self.job.learner.size, WORKER, WORKER, compressor=self.job.compressor)

    @cached_property
    def all(self) -> Exchange:
        return Exchange.complete(self.job.nodes, self.job.nodes)

    @property
    def channels(self) -> tuple[Channel, ...]:
        compressed = () if self.job.compressor is None else (self.gradient,)
        return (*compressed, self.report, self.snapshot)

    def observed(self, step: int) -> np.ndarray:
        return self.job.nodes[:1]

    async def work(self, link: Link) -> None:
        job, phase = self.job, self.job.recorder.phase
        errors = self.errors(len(link.nodes))
        state = self.begin("work", link, {"theta": job.theta, **job.optimizer.init(job.theta), **errors})
        theta, errors = state.pop("theta"), {name: state.pop(name) for name in errors}
        if job.compressor is not None:
            link.expect(self.gradient, lambda step: self.all)
        drop = job.on_nan == "drop"
        for step in self.steps():
            with phase("compute"):
                rows, losses = job.learner.gradients(theta, link.nodes, batch=step)
                link.charge(job.learner.batch_size)
                async with self.report_on_failure(link, step, theta.expand(len(rows), -1), losses):
                    sent = rows.to(job.row_dtype)  # a value may overflow
                    rows[torch.from_numpy(~self.policy.passed(step, link.nodes, sent, losses))] = math.nan
            with phase("communicate"):
                gradient, errors = await self.mean(link, step, rows, errors, finite=drop)
                async with self.report_on_failure(link, step, theta.expand(len(rows), -1), losses):
                    if drop and gradient.isnan().all():
                        raise self.policy.nothing_left(step, len(job.nodes))
            theta, state = job.optimizer.step(theta, gradient, state, self.lr_scale(step))
            kept = {"theta": theta, **state, **errors}
            await self.report_step(link, step, theta.expand(len(link.nodes), -1), losses, kept)

    async def mean(
        self, link: Link, step: int, rows: torch.Tensor, errors: State, finite: bool
    ) -> tuple[torch.Tensor, State]:
        """Return the mean (d,) of all peers' rows, or of the finite ones, and the new errors of this block's (k, d)."""
        if self.job.compressor is None:
            return await link.reduce(step, link.nodes, rows, self.job.row_dtype, finite=finite), errors
        errors = {name: each.clone() for name, each in errors.items()}  # a checkpoint may hold the old ones
        feedback = ErrorFeedback(errors, link.nodes)
        rows = feedback.corrected(link.nodes, rows)
        feedback.keep(link.nodes, rows, await link.send(self.gradient, step, link.nodes, rows, along=self.all))
        got = (await link.gather(self.gradient, step, self.all, minimum=len(self.job.nodes))).gathered.rows
        return ordered_mean(got, finite_rows(got) if finite else None), errors
