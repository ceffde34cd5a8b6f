"""SCAFFOLD: control variates against client drift."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.clients import Updates, plain_sgd
from kuiper.algorithms.federated.control_variates import ControlVariates
from kuiper.algorithms.parts import JobParts
from kuiper.optim import State


class Scaffold(ControlVariates):
    """Add c - c_k to the gradients of client k, c_k its mean gradient and c that of all (Karimireddy et al. 2020).

    After a round c_k is the mean gradient of its local steps: algorithm 1, option II, with the update over -lr times
    `SGD.reach` in place of K lr, which makes it right with momentum too. The server sends c beside the model, and
    computes its change of c from the mean update alone: clients send no more than in `FedAvg`, and any rule will do.
    """

    def __init__(self, job: JobParts, **base: Any) -> None:
        super().__init__(job, **base)
        self.reach = plain_sgd(job.optimizer).reach(int(self.steps_of[0]))

    def message(self, theta: torch.Tensor, state: State) -> torch.Tensor:
        return super().message(torch.cat([theta, state["variate"]]), state)

    def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: State, **terms: Any) -> Updates:
        row, variates = self.current(row, own)
        theta, mean = row.tensor_split((self.job.learner.size,))
        return super().train(theta, nodes, step, own, offsets=mean - variates, **terms)

    def learn_from(self, rows: torch.Tensor, row: torch.Tensor, step: int, own: State) -> None:
        own["variate"] += self.mean_gradient(rows, step) - row[self.job.learner.size : -1]

    def correct(self, step: int, change: torch.Tensor, clients: int, state: State) -> tuple[torch.Tensor, State]:
        part = clients / len(self.job.nodes)
        return change, {"variate": state["variate"] + part * (self.mean_gradient(change, step) - state["variate"])}

    def mean_gradient(self, updates: torch.Tensor, step: int) -> torch.Tensor:
        """Return the mean gradient (..., parameters), c - c_k included, that updates (..., d) are made of."""
        lr = self.job.optimizer.lr * self.lr_scale(step)
        return updates[..., : self.job.learner.parameters] / (-lr * self.reach)
