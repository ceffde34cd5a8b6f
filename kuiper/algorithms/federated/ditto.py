"""Ditto: a personal model on each client, regularised towards the global one."""

from dataclasses import replace
from functools import cached_property, partial
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.clients import Updates
from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.parts import JobParts
from kuiper.learner.engines.pooled import UPDATES
from kuiper.learner.pool.tasks import Task
from kuiper.link import Channel
from kuiper.optim import State
from kuiper.results.caveats import PERSONAL_DROPPED

PERSONAL = "personal model"
_NOT_FINITE = "some updates of personal models were not finite, and were left out; lower proximal_mu or optimizer.lr"


class Ditto(FedAvg):
    """Train the global model x as `FedAvg` does, and a personal model v on each selected client (Li et al. 2021).

    v begins as the initial model. It takes the same batches as the client's update, with lambda (v - x) added to its
    gradients and x as received. The virtual clock charges the client for both models. Attackers train no v.

    Args:
        proximal_mu: lambda. With 0 each client trains alone.
    """

    def __init__(self, job: JobParts, *, proximal_mu: float = 1.0, **base: Any) -> None:
        super().__init__(job, **base)
        self.mu, self._steps_of_both = proximal_mu, 2 * self.steps_of

    @cached_property
    def update(self) -> Channel:
        channel = super().update
        return replace(channel, work=2 * channel.work)

    def _planned_work(self, step: int) -> tuple[float | np.ndarray, float, float]:
        return self._steps_of_both, *super()._planned_work(step)[1:]

    def client_state(self, clients: int) -> State:
        return {PERSONAL: self.job.theta.repeat(clients, 1)}

    def _own_state_refusal(self) -> str:
        return "Ditto trains two models on each client, which would share it"

    def personal_model(self, theta: torch.Tensor, own: State) -> torch.Tensor:
        return own[PERSONAL]

    def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: State, **terms: Any) -> Updates:
        learner, honest = self.job.learner, np.flatnonzero(self.honest(nodes)).tolist()

        def task(index: int) -> Task:
            model, steps = own[PERSONAL][index], int(self.steps_of[nodes[index]])
            # The learner's proximal term is centred on the model that it starts from. The offset moves it to x.
            offsets = (model - row)[None, : learner.parameters].mul_(self.mu) if self.mu else None
            how = (step - 1) * steps + 1, steps, self.job.optimizer, self.lr_scale(step)
            call = partial(learner.updates, model, nodes[index, None], *how, mu=self.mu, offsets=offsets)
            return Task(call, [int(nodes[index])], steps)

        for index, ([change], _) in zip(honest, learner.model.pool.map(UPDATES, map(task, honest)), strict=True):
            if change.sum(dtype=torch.float64).isfinite():
                own[PERSONAL][index] += change
            else:
                self.job.recorder.set_caveats({PERSONAL_DROPPED: _NOT_FINITE})
        self._numbers(nodes)  # Only those of the global model are recorded.
        return super().train(row, nodes, step, own, **terms)
