"""A small learner and its data."""

from typing import Any

import numpy as np
import torch
from torch import nn

from kuiper import random
from kuiper.attacks.adversary import Adversary
from kuiper.data import Dataset
from kuiper.data.datasets.synthetic import synthetic
from kuiper.learner import Batches, FlatModel, Learner
from kuiper.models.mlp import mlp
from kuiper.tasks import Classification

N, BATCH = 5, 8
HONEST = Adversary(np.empty(0, np.int64))
NODES = np.arange(N)
DATA = synthetic(1, samples=157, test_samples=60, features=6, classes=4)


def learner(module: nn.Module, data: Dataset = DATA, engine: str = "sequential", loss: str = "cross_entropy",
            adversary: Adversary = HONEST, **how: Any) -> Learner:
    order = random.permutation(1, "shards", 0, 0, len(data.train_y))
    shards = np.array_split(order, N)
    return Learner(FlatModel(module, Classification(loss), **how), data, Batches(data, shards, BATCH, 1, adversary), engine)


def dense(dropout: float = 0.0) -> nn.Module:
    random.seed_torch(1, "initial weights")
    return mlp(DATA.shape, DATA.classes, hidden=[9], dropout=dropout)


def points(size: int, count: int = N) -> torch.Tensor:
    return torch.randn(count, size, generator=torch.Generator().manual_seed(3)) * 0.3
