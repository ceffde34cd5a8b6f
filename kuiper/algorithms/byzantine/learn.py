"""LEARN, as in Garfield (Guerraoui et al. 2021)."""

import asyncio
import math
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper._base.roles import WORKER
from kuiper.algorithms.byzantine.lag import reached
from kuiper.algorithms.byzantine.peers import RobustPeers
from kuiper.algorithms.model_rule import check_model_rule
from kuiper.algorithms.parts import JobParts
from kuiper.link import SHARED, Channel, Link, Received
from kuiper.optim import State


def rounds_before(step: int) -> int:
    """Return the contraction rounds of all steps before one: ceil(log2(s + 1)) is k for 2^(k - 1) <= s < 2^k.

    Rounds are counted through, because a receiver takes rows that are at most two ticks ahead: behind one that waits
    for longer there may be the answer to a request.
    """
    last = step - 1
    return sum(k * (min(2**k - 1, last) - 2 ** (k - 1) + 1) for k in range(1, last.bit_length() + 1))


class Learn(RobustPeers):
    """Every node asks all for gradients at its own model, steps with the rule's, and applies the rule to their models.

    Args:
        non_iid: ceil(log2(step + 1)) contraction rounds follow the gradients: nodes apply the rule to the aggregates of
            all, so that they agree before they step.
    """

    def __init__(self, job: JobParts, *, non_iid: bool = False, **peers: Any) -> None:
        super().__init__(job, **peers)
        self.non_iid = non_iid

    @cached_property
    def gradient(self) -> Channel:
        return self.gradient_channel(WORKER)

    @cached_property
    def asking(self) -> Channel:
        return Channel("model", 1, self.job.learner.size, WORKER, WORKER, SHARED, reply=self.gradient)

    @cached_property
    def aggregate_of(self) -> Channel:
        return self._published("aggregate", 3, last=rounds_before(self.job.steps + 1))

    @cached_property
    def models(self) -> Channel:
        return self._published("models", 4, last=self.job.steps)

    def _published(self, name: str, number: int, last: int) -> Channel:
        job = self.job
        newest = self.quorum is not None and self.quorum < len(job.nodes) and not job.counts_known
        return Channel(name, number, job.learner.size, WORKER, WORKER, dtype=job.row_dtype, newest=newest, last=last)

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (self.asking, self.gradient, self.aggregate_of, self.models, self.report, self.snapshot)

    def _own_state_refusal(self) -> str:
        return "in LEARN a node computes gradients for all its peers, in no fixed order"

    def warm_up(self) -> None:
        job, remedy = self.job, "write `aggregator: median`, or `algorithm: collectives`, which aggregates no models"
        count = self.quorum or len(job.nodes)
        check_model_rule(job, self.rule_of[0], count, job.f, remedy=remedy, refuses=type(self) is Learn)

    def rounds(self, step: int) -> int:
        """Return the number of contraction rounds of a step."""
        return math.ceil(math.log2(step + 1)) if self.non_iid else 0

    async def work(self, link: Link) -> None:
        first = self.job.checkpoints.step + 1
        link.expect(self.aggregate_of, lambda tick: self.all, rounds_before(first) + 1)
        link.expect(self.models, lambda step: self.all, first)
        answering = asyncio.create_task(self.answer(link))
        try:
            await super().work(link)
        finally:
            answering.cancel()
            await asyncio.gather(answering, return_exceptions=True)

    async def answer(self, link: Link) -> None:
        """Compute the gradients that nodes ask for at their models."""
        learner = self.job.learner
        async for request in link.requests(self.asking, learner.chunk_size):
            rows, losses = learner.gradients(request.row, request.nodes, batch=request.step)
            await link.send(
                self.gradient, request.step, request.nodes, rows, along=request.back, columns={"loss": losses}
            )
            await asyncio.sleep(0)  # nodes that are faster always ask: this one's own step has its turn too

    async def step(
        self, link: Link, step: int, thetas: torch.Tensor, state: State
    ) -> tuple[torch.Tensor, State, np.ndarray]:
        received = await self.send_and_gather(link, self.asking, step, thetas, self.all, self.quorum, self.fewest)
        losses = [self.honest_loss(received.apart[node]) for node in link.nodes.tolist()]
        directions = self._directions(step, link.nodes, received, thetas)
        for number in range(self.rounds(step)):
            tick = rounds_before(step) + number + 1
            received = await self.exchange(link, self.aggregate_of, tick, directions)
            directions = self.aggregates(tick, link.nodes, received)
        thetas, state = self.job.optimizer.step(thetas, directions, state, self.lr_scale(step))
        received = await self.exchange(link, self.models, step, thetas)
        self.reached = reached(step, received.gathered, link.nodes, self.job.f)
        thetas = self.aggregates(step, link.nodes, received)
        return thetas, state, np.array([math.nan if loss is None else loss for loss in losses])

    def _directions(self, step: int, nodes: np.ndarray, received: Received, thetas: torch.Tensor) -> torch.Tensor:
        """Aggregate the gradients of each node. An attacker that has asked at a model that is not finite gets none."""
        has_gradients = self.honest(nodes)
        for index in np.flatnonzero(~has_gradients).tolist():
            rows = received.of(int(nodes[index])).rows
            has_gradients[index] = int((~rows.isfinite().all(1)).sum()) <= self.job.f
        if has_gradients.all():
            return self.aggregates(step, nodes, received)
        directions = torch.zeros_like(thetas)
        if has_gradients.any():
            directions[torch.from_numpy(has_gradients)] = self.aggregates(step, nodes[has_gradients], received)
        return directions
