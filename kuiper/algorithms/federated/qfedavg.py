"""q-FedAvg: fair federated averaging."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.parts import JobParts
from kuiper.errors import SpecError
from kuiper.link import Gathered
from kuiper.optim.base import SMALLEST_LR


class QFedAvg(FedAvg):
    """Give clients with high losses F more weight: q-FedAvg (Li, Sanjabi, Beirami & Smith 2020, algorithm 2).

    With D_k the update of a client over -lr, w <- w - sum F_k^q D_k / sum(q F_k^(q-1) ||D_k||^2 + F_k^q / lr). F_k is
    the mean loss over a client's local steps, as in FedScale; the paper's is that at the server's model.

    Args:
        q: of fairness; 0 is the uniform mean. Large ones diverge: `check` warns above 1.
    """

    def __init__(self, job: JobParts, *, q: float = 0.1, **base: Any) -> None:
        super().__init__(job, **base)
        self.q = q

    def _check_own_code(self) -> None:
        super()._check_own_code()
        facts = self.job.learner.model.step.facts
        if facts.gives_update and not (facts.returns_loss and "optimizer" in facts.takes):
            raise SpecError(
                "qfedavg needs each client's loss and learning rate",
                "take the argument `optimizer`, and return the mean loss",
                key="local_update",
            )

    def weights(self, step: int, updates: Gathered) -> np.ndarray:
        return np.maximum(updates.columns["loss"], 1e-10) ** self.q

    def mean_update(self, step: int, updates: Gathered, weights: np.ndarray) -> torch.Tensor:
        lr = self.job.optimizer.lr * self.lr_scale(step)
        if lr < SMALLEST_LR:  # The formula tends to the weighted mean.
            return (self.job.learner.weighted_sum(updates.rows, weights) / weights.sum()).to(updates.rows.dtype)
        norms = torch.linalg.vector_norm(updates.rows, dim=1, dtype=torch.float64).cpu().numpy() / lr
        losses = np.maximum(updates.columns["loss"], 1e-10)
        total = (self.q * losses ** (self.q - 1) * norms**2 + weights / lr).sum()
        return (self.job.learner.weighted_sum(updates.rows, weights) / (lr * total)).to(updates.rows.dtype)
