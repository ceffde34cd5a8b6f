"""Clients whose inputs differ, and models whose outputs depend on other samples in eval mode."""

import torch
from torch import nn
from torch.utils.data import TensorDataset

CLIENTS = 3


def client(index, size, seed):
    x = torch.randn(size, 4, generator=torch.Generator().manual_seed(10 * seed + index))
    return TensorDataset(x + 3 * index, (x[:, 0] > 0).long())


def data():
    sets = {name: [client(index, 16 + 4 * index, seed) for index in range(CLIENTS)] for seed, name in enumerate(("train", "test"))}
    return sets | {"validation": client(1, 20, seed=2)}


class Centre(nn.Module):
    """Subtracts a running mean that starts from the first batch, and moves in both modes, as HarmoFL's amplitude does."""

    def __init__(self):
        super().__init__()
        self.register_buffer("mean", torch.zeros(4))

    def forward(self, x):
        self.mean = self.mean.lerp(x.mean(0), 0.5) if self.mean.any() else x.mean(0)
        return x - self.mean


def net(kind):
    return nn.Sequential(Centre() if kind == "running" else nn.BatchNorm1d(4, track_running_stats=False), nn.Linear(4, 2))


def own_loss(model, batches):
    [(x, y)] = batches
    return {"own_loss": nn.functional.cross_entropy(model(x), y)}


def on_all_samples(model, batches, local_data):
    model(torch.stack([x for x, _ in local_data]))
