"""FedDyn: dynamic regularization."""

from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.clients import Updates
from kuiper.algorithms.federated.control_variates import ControlVariates
from kuiper.algorithms.parts import JobParts
from kuiper.optim import State


class FedDyn(ControlVariates):
    """Regularise each client so that its optimum is that of all: FedDyn (Acar et al. 2021, algorithm 1).

    Client k adds alpha/2 ||w - theta||^2 + alpha <s_k, w> to its loss, with s_k the sum of its updates so far: the
    paper's gradient of its loss at its last model is -alpha s_k. The server adds the mean of all s_k to the mean model:
    the sum of its mean updates, each times the part of the clients that took part (-h/alpha in the paper).

    Args:
        alpha: weight of the regulariser.
    """

    def __init__(self, job: JobParts, *, alpha: float = 0.01, **base: Any) -> None:
        super().__init__(job, **base)
        self.alpha = alpha

    def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: State, **terms: Any) -> Updates:
        row, variates = self.current(row, own)
        return super().train(row, nodes, step, own, mu=self.alpha, offsets=self.alpha * variates, **terms)

    def learn_from(self, rows: torch.Tensor, row: torch.Tensor, step: int, own: State) -> None:
        own["variate"] += rows[:, : self.job.learner.parameters]

    def correct(self, step: int, change: torch.Tensor, clients: int, state: State) -> tuple[torch.Tensor, State]:
        parameters = self.job.learner.parameters
        mean = state["variate"] + clients / len(self.job.nodes) * change[:parameters]
        return torch.cat([change[:parameters] + mean, change[parameters:]]), {"variate": mean}
