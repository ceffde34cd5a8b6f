"""All-gather with a robust aggregator (Garfield, Guerraoui et al. 2021)."""

from functools import cached_property

import numpy as np
import torch

from kuiper._base.roles import WORKER
from kuiper.algorithms.byzantine.peers import RobustPeers
from kuiper.link import Channel, Link
from kuiper.optim import State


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
        for node, theta in zip(link.nodes.tolist(), thetas, strict=True):
            self.supply_context(self.rule_of[node], step, theta, {})
        self.job.learner.batches.adversary.note_models(link.nodes, thetas)
        directions = self.aggregates(step, link.nodes, await self.exchange(link, self.gradient, step, rows))
        return *self.job.optimizer.step(thetas, directions, state, self.lr_scale(step)), losses
