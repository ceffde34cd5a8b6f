"""FedProx: federated averaging with a proximal term."""

from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.clients import Updates, takes_own_rows
from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.parts import JobParts
from kuiper.optim import State


class FedProx(FedAvg):
    """Add mu/2 ||w - theta||^2 to the loss of each client, with theta the server's model (Li et al. 2020).

    Args:
        proximal_mu: mu; 0 is `FedAvg`, bit for bit.
    """

    def __init__(self, job: JobParts, *, proximal_mu: float = 0.1, **base: Any) -> None:
        super().__init__(job, **base)
        self.proximal_mu = proximal_mu

    @takes_own_rows
    def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: State, **terms: Any) -> Updates:
        return super().train(row, nodes, step, own, mu=self.proximal_mu, **terms)
