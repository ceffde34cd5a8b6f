"""q-FedAvg: fair federated averaging."""

from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.local_rounds import Updates
from kuiper.algorithms.parts import JobParts
from kuiper.errors import SpecError
from kuiper.learner.evaluation.evaluate import training_loss
from kuiper.link import Channel, Gathered
from kuiper.optim import State
from kuiper.optim.base import SMALLEST_LR

_RECEIVED_LOSS = "received loss"


class QFedAvg(FedAvg):
    """Give clients with high losses F more weight: q-FedAvg (Li, Sanjabi, Beirami & Smith 2020, algorithm 2).

    With D_k the update of a client over -lr, w <- w - sum F_k^q D_k / sum(q F_k^(q-1) ||D_k||^2 + F_k^q / lr). F_k is
    the loss of the received model on all training samples of the client, in evaluation mode.

    Args:
        q: of fairness; 0 is the uniform mean. Large ones diverge: `check` warns above 1.
    """

    def __init__(self, job: JobParts, *, q: float = 0.1, **base: Any) -> None:
        super().__init__(job, **base)
        self.q = q

    def _check_own_code(self) -> None:
        super()._check_own_code()
        model = self.job.learner.model
        if model.step.facts.gives_update and "optimizer" not in model.step.facts.takes:
            raise SpecError("qfedavg needs its learning rate", "take the argument `optimizer`", key="local_update")
        if getattr(model.task, "scores_nothing", False):
            remedy = "write the task that gives it, such as `task: classification`"
            raise SpecError("is missing, and qfedavg needs each client's loss before training", remedy, key="task")

    @cached_property
    def update(self) -> Channel:
        channel = super().update
        return replace(channel, columns=(*channel.columns, _RECEIVED_LOSS))

    def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: State, **terms: Any) -> Updates:
        learner, losses = self.job.learner, np.empty(len(nodes))
        for index, node in enumerate(nodes.tolist()):
            theta = FedAvg.personal_model(self, row, {name: each[index] for name, each in own.items()})
            losses[index] = training_loss(learner.model, theta, learner.batches, learner.trusted, node)
        rows, columns = super().train(row, nodes, step, own, **terms)
        return rows, columns | {_RECEIVED_LOSS: losses}

    def weights(self, step: int, updates: Gathered) -> np.ndarray:
        return np.maximum(updates.columns[_RECEIVED_LOSS], 1e-10) ** self.q

    def mean_update(self, step: int, updates: Gathered, weights: np.ndarray) -> torch.Tensor:
        lr = max(self.job.optimizer.lr * self.lr_scale(step), SMALLEST_LR)  # At 0, the result is the weighted mean.
        changes = updates.rows[:, : self.job.learner.parameters]  # Running statistics are no steps of size lr.
        norms = torch.linalg.vector_norm(changes, dim=1, dtype=torch.float64).cpu().numpy() / lr
        losses = np.maximum(updates.columns[_RECEIVED_LOSS], 1e-10)
        total = (self.q * losses ** (self.q - 1) * norms**2 + weights / lr).sum()
        return (self.job.learner.weighted_sum(updates.rows, weights) / (lr * total)).to(updates.rows.dtype)
