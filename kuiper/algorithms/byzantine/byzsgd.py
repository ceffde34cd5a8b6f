"""Byzantine SGD with several servers (El Mhamdi et al. 2020, Genuinely Distributed Byzantine Machine Learning)."""

from __future__ import annotations

import numpy as np
import torch

from kuiper._base.memory import buffers
from kuiper.algorithms.byzantine.servers import ReplicatedServers
from kuiper.algorithms.model_rule import check_model_rule
from kuiper.link import Gathered, Link
from kuiper.optim import State
from kuiper.optim.in_place import step_in_place


class ByzSGD(ReplicatedServers):
    """Each server steps along a robust aggregate of gradients. Periodically, servers aggregate each other's models."""

    def warm_up(self) -> None:
        super().warm_up()
        job = self.job
        if job.model_rule is not None and self.gather_period <= job.steps and self.exchanges(self.gather_period):
            count, remedy = self.models_wanted or len(self.active), "write `algorithm.model_rule: median`"
            check_model_rule(job, job.model_rule, count, job.f_servers, remedy=remedy, refuses=type(self) is ByzSGD)

    async def step(
        self, link: Link, step: int, mine: np.ndarray, thetas: torch.Tensor, state: State
    ) -> tuple[torch.Tensor, State, dict[str, np.ndarray]]:
        gradients = await self.gather_gradients(link, step, mine, thetas)
        with self.job.recorder.phase("aggregate"):
            directions, metrics = self.aggregate_each(step, mine, gradients)
            thetas, state = step_in_place(self.job.optimizer, thetas, directions, state, self.lr_scale(step))
        if self.exchanges(step):
            models = await self.gather_models(link, step, mine, thetas)
            with self.job.recorder.phase("aggregate"):
                thetas = buffers.stack([self.agreed(step, server, models.of(server)) for server in mine.tolist()])
        return thetas, state, metrics

    def agreed(self, step: int, server: int, models: Gathered) -> torch.Tensor:
        """Return what a server makes of the models (m, d) that it has gathered, its own among them."""
        return self.model_rule_of[server](models.rows, self.job.f_servers, step)
