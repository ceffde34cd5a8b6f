"""The skeleton of Byzantine-robust training without a server (Garfield, Guerraoui et al. 2021)."""

import math
from abc import abstractmethod
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.base import Gather
from kuiper.algorithms.checkpointing import RULE, Stateful
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.peers import PeerAlgorithm
from kuiper.link import Channel, Gathered, Link, Received
from kuiper.optim import State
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
        assert job.rule is not None
        n = len(job.nodes)
        self.quorum = job.quorum or (n - job.f if asynchronous else None)
        self.fewest = min(n - job.f, self.quorum or n)
        self.reached = 0
        self.rule_of = {node: job.rule.copy() for node in job.nodes.tolist()}
        self.all = Exchange.complete(job.nodes, job.nodes)

    def stateful_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        return {f"{RULE}{node} ": self.rule_of[node] for node in nodes.tolist()} if role == "work" else {}

    def typical_gathers(self, nodes: np.ndarray) -> Iterator[Gather]:
        yield Gather(self.snapshot, self.quorum or len(self.job.senders), self.job.rule, self.job.f)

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
        """Send rows (k, d) to all, and gather theirs or their replies."""
        return await self.send_and_gather(link, channel, tick, rows, self.all, self.quorum, self.fewest)

    def aggregates(self, step: int, nodes: np.ndarray, received: Received) -> torch.Tensor:
        """Apply the rule of each node to the rows that it gets, -> (k, d)."""
        with self.job.recorder.phase("aggregate"):
            return torch.stack([self._aggregate_at(node, step, received.of(node)) for node in nodes.tolist()])

    def _aggregate_at(self, node: int, step: int, gathered: Gathered) -> torch.Tensor:
        usable, rule = self.policy.gathered(step, gathered), self.rule_of[node]
        self.require_trusted_row(step, usable)
        result = rule(usable.rows, self.job.f, step, nodes=usable.nodes)
        if node not in self._rejections:
            self._rejections[node] = self._rejection(usable, rule)
        return result
