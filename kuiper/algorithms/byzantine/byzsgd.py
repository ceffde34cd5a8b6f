"""Byzantine SGD with several servers (El Mhamdi et al. 2020, Genuinely Distributed Byzantine Machine Learning)."""

from __future__ import annotations

import numpy as np
import torch

from kuiper._base.memory import buffers
from kuiper.algorithms.byzantine.servers import ReplicatedServers
from kuiper.link import Gathered, Link
from kuiper.optim import State
from kuiper.optim.in_place import step_in_place


class ByzSGD(ReplicatedServers):
    """Each server steps along a robust aggregate of gradients. Periodically, servers aggregate each other's models."""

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
