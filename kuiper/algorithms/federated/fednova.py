"""FedNova: normalized averaging."""

from dataclasses import replace
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.clients import plain_sgd
from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.parts import JobParts
from kuiper.link import Gathered


class FedNova(FedAvg):
    """Divide each update by the local steps that it took, then multiply the mean by their mean (Wang et al. 2020).

    With `local_epochs`, clients with more samples take more steps, and pull the plain mean towards their own optimum.
    Where all take as many it is `FedAvg`, bit for bit.
    """

    def __init__(self, job: JobParts, **base: Any) -> None:
        super().__init__(job, **base)
        optimizer = plain_sgd(job.optimizer)
        self.reach = np.array([optimizer.reach(steps) for steps in range(int(self.steps_of.max()) + 1)])

    def mean_update(self, step: int, updates: Gathered, weights: np.ndarray) -> torch.Tensor:
        reached = self.reach[self.steps_of[updates.nodes]]
        factors = (weights * reached).sum() / weights.sum() / reached
        if (reached != reached[0]).any():
            scaled = updates.rows * torch.from_numpy(factors).to(updates.rows)[:, None]
            statistics = self.job.learner.statistics  # They are means, which do not grow with the number of steps.
            scaled[:, statistics] = updates.rows[:, statistics]
            updates = replace(updates, rows=scaled)
        return super().mean_update(step, updates, weights)
