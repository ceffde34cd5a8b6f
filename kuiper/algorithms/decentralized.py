"""Byzantine-robust training without a server: LEARN, and all-gather with a rule (Garfield, Guerraoui et al. 2021)."""

from __future__ import annotations

import asyncio
import math
from abc import abstractmethod
from collections.abc import Mapping
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.base import RULE, JobParts, Stateful, reached
from kuiper.algorithms.peers import PeerAlgorithm
from kuiper.errors import SpecError
from kuiper.link import EDGE, SHARED, Channel, Link, Received
from kuiper.optim import State
from kuiper.roles import WORKER
from kuiper.topology import Exchange


class RobustPeers(PeerAlgorithm):
    """Nodes that each hold a model, and apply the rule to what they get from all.

    Args:
        asynchronous: a gather waits for the first n - f rows (or `quorum`) of each node, its own among them; else for
            those of all live nodes.

    Attributes:
        reached: the step that the others have reached. A block that is behind has then taken up their models, and
            leaves out the steps before it.
    """

    several_quorums = True

    def __init__(self, job: JobParts, *, asynchronous: bool = False, **base: Any) -> None:
        super().__init__(job, **base)
        if job.rule is None:
            raise SpecError("an algorithm of robust peers needs a rule", "name an aggregator")
        n = len(job.nodes)
        self.quorum = job.quorum or (n - job.f if asynchronous else None)
        self.fewest = min(n - job.f, self.quorum or n)
        self.reached = 0
        self.rule_of = {node: job.rule.copy() for node in job.nodes.tolist()}
        self.all = Exchange.complete(job.nodes, job.nodes)

    def stateful_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        return {f"{RULE}{node} ": self.rule_of[node] for node in nodes.tolist()} if role == "work" else {}

    @abstractmethod
    async def step(
        self, link: Link, step: int, thetas: torch.Tensor, state: State
    ) -> tuple[torch.Tensor, State, np.ndarray]:
        """One step of a block at thetas (k, d): its models, state, and losses (k,)."""

    async def serve(self, link: Link) -> None:
        await super().serve(link)
        await link.meet(self.job.steps + 1)

    async def work(self, link: Link) -> None:
        thetas = self.job.theta.repeat(len(link.nodes), 1)
        state = self.begin("work", link, {"thetas": thetas, **self.job.optimizer.init(thetas)})
        thetas, losses = state.pop("thetas"), np.full(len(link.nodes), math.nan)
        for step in self.steps():
            if step >= self.reached:
                thetas, state, losses = await self.step(link, step, thetas, state)
            await self.report_step(link, step, thetas, losses, {"thetas": thetas, **state})
        await link.meet(self.job.steps + 1)  # the others may still ask

    async def exchange(self, link: Link, channel: Channel, tick: int, rows: torch.Tensor) -> Received:
        """Send rows (k, d) to all, and gather theirs."""
        with self.job.recorder.phase("communicate"):
            await link.send(channel, tick, link.nodes, rows, along=self.all)
        with self.job.recorder.phase("wait"):
            return await link.gather(channel, tick, self.all, self.quorum, self.job.deadline, self.fewest)

    def aggregates(self, step: int, nodes: np.ndarray, received: Received) -> torch.Tensor:
        """Apply the rule of each node to the rows that it gets, -> (k, d)."""
        with self.job.recorder.phase("aggregate"):
            rows = (self.policy.gathered(step, received.of(node)).rows for node in nodes.tolist())
            made = (self.rule_of[node](one, self.job.f, step) for node, one in zip(nodes.tolist(), rows, strict=True))
            return torch.stack(list(made))


def rounds_before(step: int) -> int:
    """Return the contraction rounds of all steps before one: ceil(log2(s + 1)) is k for 2^(k - 1) <= s < 2^k.

    Rounds are counted through, because a receiver takes rows that are at most two ticks ahead: behind one that waits
    for longer there may be the answer to a request.
    """
    last = step - 1
    return sum(k * (min(2**k - 1, last) - 2 ** (k - 1) + 1) for k in range(1, last.bit_length() + 1))


class Collectives(RobustPeers):
    """All-gather: every node applies the rule to the gradients of all, and takes the same optimiser step."""

    @cached_property
    def gradient(self) -> Channel:
        job = self.job
        return Channel("gradient", 1, job.learner.size, WORKER, WORKER, dtype=job.row_dtype, compressor=job.compressor)

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (self.gradient, self.report, self.snapshot)

    async def work(self, link: Link) -> None:
        link.expect(self.gradient, lambda step: self.all)
        await super().work(link)

    async def step(
        self, link: Link, step: int, thetas: torch.Tensor, state: State
    ) -> tuple[torch.Tensor, State, np.ndarray]:
        with self.job.recorder.phase("compute"):
            rows, losses = self.job.learner.gradients(thetas, link.nodes, batch=step)
            link.charge(self.job.learner.batch_size)
        directions = self.aggregates(step, link.nodes, await self.exchange(link, self.gradient, step, rows))
        return *self.job.optimizer.step(thetas, directions, state, self.lr_scale(step)), losses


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
        learner, job = self.job.learner, self.job
        common: dict[str, Any] = {"dtype": job.row_dtype, "columns": ("loss",), "work": learner.batch_size}
        return Channel("gradient", 2, learner.size, WORKER, WORKER, EDGE, compressor=job.compressor, **common)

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
        phase = self.job.recorder.phase
        with phase("communicate"):
            await link.send(self.asking, step, link.nodes, thetas, along=self.all)
        with phase("wait"):
            received = await link.gather(
                self.gradient, step, self.all.back, self.quorum, self.job.deadline, self.fewest
            )
        losses = [self.honest_loss(received.apart[node]) for node in link.nodes.tolist()]
        directions = self.aggregates(step, link.nodes, received)
        for number in range(self.rounds(step)):
            tick = rounds_before(step) + number + 1
            received = await self.exchange(link, self.aggregate_of, tick, directions)
            directions = self.aggregates(tick, link.nodes, received)
        thetas, state = self.job.optimizer.step(thetas, directions, state, self.lr_scale(step))
        received = await self.exchange(link, self.models, step, thetas)
        self.reached = reached(step, received.gathered, link.nodes, self.job.f)
        thetas = self.aggregates(step, link.nodes, received)
        return thetas, state, np.array([math.nan if loss is None else loss for loss in losses])
