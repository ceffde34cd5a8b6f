"""Clients with data of their own, as a user would write them. This file does not import kuiper."""

import os
import time
from pathlib import Path

import torch
from torch import nn
from torch.utils.data import DataLoader, Dataset, IterableDataset, TensorDataset, WeightedRandomSampler

SIZES = (20, 33, 47, 26)


def samples(count, classes, seed, features=5):
    draws = torch.Generator().manual_seed(seed)
    y = torch.arange(count) % classes
    return torch.randn(count, features, generator=draws) + torch.eye(features)[y], y


def noisy(x):
    return x + 0.1 * torch.randn(len(x))


class Samples(Dataset):
    def __init__(self, x, y, transform):
        self.x, self.y, self.transform = x, y, transform

    def __len__(self):
        return len(self.x)

    def __getitem__(self, index):
        return self.transform(self.x[index]), self.y[index]


def load(client, log=None, version=0):
    """Client 0 has two of the three classes, and client 1 has a weighted sampler."""
    if log:
        with open(log, "a") as file:
            print(os.environ.get("KUIPER_PROCESS"), client, file=file)
    classes = 3 if client else 2
    train = Samples(*samples(SIZES[client], classes, client + 10 * version), noisy)
    if client == 1:
        train = DataLoader(train, sampler=WeightedRandomSampler(1.0 + 4 * (train.y == 0), len(train)))
    return train, Samples(*samples(7 + 3 * client, classes, 100 + client), torch.clone)


def train_only(client):
    return load(client)[0]


def test_set(log=None):
    if log:
        with open(log, "a") as file:
            print(os.environ.get("KUIPER_PROCESS"), "test", file=file)
    return TensorDataset(*samples(30, 3, 200))


def natural(central=False):
    train, test = zip(*map(load, range(len(SIZES))))
    return list(train), test_set() if central else list(test)


def whole(client):
    """Twelve samples, so that a batch of twelve is all of them."""
    return TensorDataset(*samples(12 // (1 + client % 2), 3, client)), TensorDataset(*samples(5 + client, 3, 50 + client))


def from_files(client, root):
    """Each process reads its own folder."""
    version = int(Path(root, os.environ["KUIPER_PROCESS"], str(client)).read_text())
    return load(client, version=version)


def gated(step, steps, gate):
    while step >= 2 and os.path.exists(gate):
        time.sleep(0.02)
    return 1.0


class Stream(IterableDataset):
    def __iter__(self):
        return iter(())


def faulty(client, fault):
    data = TensorDataset(*samples(9, 2 if client == 2 else 3, client, features=6 if fault == "width" and client == 2 else 5))
    if fault == "names":
        data.class_to_idx = {"ant": 0, "bee": 1, "cat": 2} if client != 2 else {"ant": 0, "cat": 1}
    if fault == "missing" and client == 2:
        open("/no/such/hospital.csv")
    return Stream() if fault == "stream" and client == 2 else data


def images(client):
    x, y = samples(12, 3, client, features=16)
    return TensorDataset(x.view(-1, 1, 4, 4) * (1 + client), y)


def records(client):
    return [[{"name": "a", "x": x, "labels": y} for x, y in part] for part in whole(client)]


def step(model, batch, label_counts):
    return nn.functional.cross_entropy(model(batch["x"]) + (1 + label_counts).log(), batch["labels"])


def one_class_at_client_0(client):
    x, y = samples(8, 2, client)
    return TensorDataset(x, y.float()), TensorDataset(x, y.float() * bool(client))


def one_sample_counts():
    data = TensorDataset(*samples(8, 2, 0))
    return DataLoader(data, sampler=WeightedRandomSampler([1] + 7 * [0], 8)), data


def net(classes):
    return nn.Sequential(nn.Linear(5, 6), nn.BatchNorm1d(6), nn.Tanh(), nn.Dropout(0.1), nn.Linear(6, classes))


def linear():
    layer = nn.Linear(5, 3)
    nn.init.zeros_(layer.weight), nn.init.zeros_(layer.bias)
    return layer
