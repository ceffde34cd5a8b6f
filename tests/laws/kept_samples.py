"""Clients that keep their `local_data` in some way, and report the share of poisoned labels that they read from it."""

import itertools

import torch
from torch import nn
from torch.utils.data import DataLoader, Subset, TensorDataset

SIZE, TARGET = 8, 2


def data():
    """No training sample has the class of the backdoor."""
    x = torch.rand(3 * SIZE, 1, 4, 4)
    return TensorDataset(x, torch.arange(3 * SIZE) % 2), TensorDataset(x[:6], torch.arange(6) % 3)


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(16, 3))


def endless(loader):
    for _ in itertools.count():
        yield from loader


KEEPING = {
    "dataset": (lambda data: data, lambda kept: [y for _, y in kept]),
    "targets": (lambda data: data, lambda kept: kept.targets),
    "loader": (lambda data: DataLoader(data, SIZE), lambda kept: next(iter(kept))[1]),
    "subset": (lambda data: DataLoader(Subset(data, range(len(data))), SIZE), lambda kept: next(iter(kept))[1]),
    "iterator": (lambda data: (endless(DataLoader(data, SIZE)), data), lambda kept: next(kept[0])[1]),
    "live targets": (lambda data: (endless([0]), data), lambda kept: kept[1].targets),
    "workers": (lambda data: DataLoader(data, SIZE, num_workers=1, persistent_workers=True), lambda kept: torch.cat([y for _, y in kept])),
}


class Client:
    def __init__(self, way, report, source="local_data"):
        self.way, self.report, self.source, self.kept = way, report, source, None

    def read(self, samples, node, step):
        keep, labels = KEEPING[self.way]
        if self.kept is None:
            self.kept = keep(samples)
        with open(self.report, "a") as file:
            print(node, step, int(TARGET in [int(y) for y in labels(self.kept)]), file=file)

    def __call__(self, model, batches, optimizer, local_data, node, step, state):
        self.read(batches.dataset if self.source == "batches" else local_data, node, step)
        for x, y in batches:
            optimizer.zero_grad()
            nn.functional.cross_entropy(model(x), y).backward()
            optimizer.step()


class Step(Client):
    def __call__(self, model, batch, local_data, node, step, state):
        if torch.is_grad_enabled():
            self.read(local_data, node, step)
        return nn.functional.cross_entropy(model(batch[0]), batch[1])
