"""Federated clients with quadratic losses."""

from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import Tensor, nn

from kuiper.data import Dataset
from kuiper.learner import Batches, FlatModel
from kuiper.optim import SGD
from kuiper.selection import Random
from kuiper.tasks import Regression
from tests.support.stage import BATCH, SEED, Stage, Watched


class Scored(Watched):
    """The recorder asks for top_1 and top_5."""

    def evaluate(self, theta: Tensor) -> dict[str, float]:
        return {"top_1": 0.0, "top_5": 0.0} | super().evaluate(theta)


ALL = {"selector": Random(), "clients_per_round": 3, "overcommit": 1.0}


@dataclass
class Quadratics(Stage):
    """Client k has the loss (x_k w - y_k)^2 in the one parameter w, and as many samples of it as `held` says."""

    n: int = 3
    xy: tuple[tuple[float, float], ...] = ((1.0, 0.0), (1.0, 0.0), (2.0, 4.0))
    held: tuple[int, ...] = (BATCH, BATCH, BATCH)

    def __post_init__(self) -> None:
        super().__post_init__()
        x, y = (torch.tensor(each).repeat_interleave(torch.tensor(self.held))[:, None] for each in zip(*self.xy))
        data = Dataset(x, y + 0.0, x, y + 0.0, 1)
        model = FlatModel(nn.Linear(1, 1, bias=False), Regression())
        shards = np.split(np.arange(len(x)), np.cumsum(self.held)[:-1])
        self.learner = Scored(model, data, Batches(data, shards, BATCH, SEED, self.adversary), "sequential")
        self.job = replace(self.job, **{"learner": self.learner, "theta": torch.zeros(1), "optimizer": SGD(0.02),
                                        "steps": 60, "eval_interval": 60} | self.changes)

    def optimum(self) -> float:
        """Of the mean of the losses."""
        return sum(x * y for x, y in self.xy) / sum(x * x for x, _ in self.xy)
