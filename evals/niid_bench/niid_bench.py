"""The CNN and the partition by few labels of NIID-Bench (Li, Diao, Chen & He 2022)."""

import numpy as np
import torch
from torch import nn
from torch.nn import functional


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
