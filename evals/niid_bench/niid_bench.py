"""The CNN and the two partitions of NIID-Bench (Li, Diao, Chen & He 2022)."""

from __future__ import annotations

import numpy as np
import torch
from torch import nn
from torch.nn import functional

FEWEST_SAMPLES = 10


class CNN(nn.Module):
    """Their network for MNIST, with 44,426 parameters.

    Pooling before ReLU and the channels-last format compute the same function, in about half the time on a CPU.
    """

    def __init__(self) -> None:
        super().__init__()
        self.convolutions = nn.ModuleList([nn.Conv2d(1, 6, 5), nn.Conv2d(6, 16, 5)])
        self.head = nn.Sequential(nn.Linear(256, 120), nn.ReLU(), nn.Linear(120, 84), nn.ReLU(), nn.Linear(84, 10))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        for layer in self.convolutions:
            x = functional.conv2d(x, layer.weight.to(memory_format=torch.channels_last), layer.bias)
            x = functional.max_pool2d(x, 2).relu()
        return self.head(x.flatten(1))


def capped_dirichlet(labels: np.ndarray, nodes: int, rng: np.random.Generator, *, alpha: float) -> list[np.ndarray]:
    """Split each class in Dirichlet proportions, among the nodes that still hold less than an equal share."""
    while True:
        owners, sizes = np.empty(len(labels), np.int64), np.zeros(nodes, np.int64)
        for label in np.unique(labels):
            samples = rng.permutation(np.flatnonzero(labels == label))
            weights = rng.dirichlet(np.full(nodes, alpha)) * (sizes < len(labels) / nodes)
            ends = np.cumsum(weights / weights.sum())[:-1] * len(samples)
            for node, part in enumerate(np.split(samples, ends.astype(np.int64))):
                owners[part] = node
                sizes[node] += len(part)
        if sizes.min() >= FEWEST_SAMPLES:
            return [np.flatnonzero(owners == node) for node in range(nodes)]


def few_labels(labels: np.ndarray, nodes: int, rng: np.random.Generator, *, count: int) -> list[np.ndarray]:
    """Give node i class i and random other ones, `count` in all. The holders of a class get equal parts of it."""
    classes = np.unique(labels)
    held = [[first, *rng.choice(classes[classes != first], count - 1, False)] for first in np.resize(classes, nodes)]
    owners = np.full(len(labels), -1)
    for label in classes:
        holders = [node for node in range(nodes) if label in held[node]]
        samples = rng.permutation(np.flatnonzero(labels == label))
        for node, part in zip(holders, np.array_split(samples, len(holders)) if holders else (), strict=True):
            owners[part] = node
    return [np.flatnonzero(owners == node) for node in range(nodes)]
