"""A repository's Dataset, its splits, and clients that depend on getting them as they are."""

import copy
import random
from collections import Counter, UserList

import numpy as np
import torch
from torch.nn import functional as F
from torch.utils.data import DataLoader, Dataset, Subset

CLIENTS, CLASSES, FEATURES, SIZE, BATCH = 3, 3, 5, 240, 4
SEEN = UserList()
"""The node, the step and the Dataset of each observed call. A list would lose those of trial calls."""


def jitter(x):
    return x + 0.1 * torch.randn(len(x)) + 0.1 * float(np.random.rand()) + 0.1 * random.random()


class Points(Dataset):
    """Like CIFAR10, it has an array of `data`, a list of `targets` and a `transform`. Feature 0 is the index."""

    def __init__(self, start, stop, transform=None, kind=list):
        index = np.arange(start, stop)
        labels = index**2 // 7 % CLASSES
        self.data = (np.sin(index[:, None] * np.arange(FEATURES)) + np.eye(FEATURES)[labels + 1]).astype(np.float32)
        self.data[:, 0] = index / 1024
        self.targets, self.transform = kind(labels.tolist()), transform

    def __len__(self):
        return len(self.data)

    def __getitem__(self, index):
        x = torch.tensor(self.data[index])
        return self.transform(x) if self.transform else x, int(self.targets[index])


def groups(split):
    order = np.random.default_rng(0).permutation(SIZE).tolist()
    if split == "sets":  # A small set does not iterate in ascending order.
        return {client: set(order[client::CLIENTS][:18]) for client in range(CLIENTS)}
    return [order[:40], order[60:20:-1], order[60:] + order[:3]]


def data(split="overlapping"):
    if split == "per_client":
        return [client_data(client)[0] for client in range(CLIENTS)], [client_data(client)[1] for client in range(CLIENTS)]
    return Points(0, SIZE, jitter), Points(SIZE, SIZE + 30), groups(split)


def client_data(client):
    return Points(100 * client, 100 * client + 30 + client, jitter), Points(100 * client + 50, 100 * client + 60)


def of_kind(kind):
    return [Points(0, 20, kind=KINDS[kind]), Points(20, 40, kind=KINDS[kind]), Points(40, 60, kind=KINDS[kind])], Points(60, 70)


KINDS = {"list": list, "tensor": torch.tensor, "array": np.array}


def script_sets(split):
    """Return the clients' sets as the repository's script makes them."""
    if split == "per_client":
        return [Subset(each, list(range(len(each)))) for each in data(split)[0]]
    train, _, own = data(split)
    return [Subset(train, list(own[client])) for client in range(CLIENTS)]


def net():
    return torch.nn.Linear(FEATURES, CLASSES)


def _train(model, loader, weight=None):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, y in loader:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y, weight).backward()
        optimizer.step()


def balancing(model, batches, local_data):
    """Weight the classes by a Counter, which would count each tensor on its own."""
    counts = Counter(y for _, y in local_data)
    weight = torch.tensor([1 / (1 + counts[label]) for label in range(CLASSES)])
    _train(model, DataLoader(local_data, BATCH, shuffle=True), weight)


def slicing(model, batches, local_data):
    """Train on the first indices, and center the bias on the raw data."""
    first = local_data.indices[: len(local_data) * 4 // 5]
    model.bias.data += float(local_data.dataset.data[first].mean()) / 10
    _train(model, DataLoader(Subset(local_data, range(len(first))), BATCH, shuffle=True))


class KeepingLoader:
    loader = None

    def __call__(self, model, batches, local_data):
        if self.loader is None:
            random.shuffle(local_data.indices)
            self.loader = DataLoader(local_data, BATCH, shuffle=True)
        _train(model, self.loader)


class KeepingDataset:
    own = None

    def __call__(self, model, batches, local_data):
        if self.own is None:
            self.own, self.raw = Subset(local_data.dataset, local_data.indices[::2]), local_data.dataset.data
        assert self.own.dataset is local_data.dataset and self.raw is local_data.dataset.data
        _train(model, DataLoader(self.own, BATCH, shuffle=True))
        _train(model, DataLoader(local_data, BATCH))


def relabelling_a_copy(model, batches, local_data):
    own = copy.deepcopy(local_data)
    own.dataset.targets = [(label + 1) % CLASSES for label in own.dataset.targets]
    _train(model, DataLoader(own, BATCH))


def restoring_transform(model, batches, local_data):
    before, local_data.dataset.transform = local_data.dataset.transform, None
    _train(model, DataLoader(local_data, BATCH))
    local_data.dataset.transform = before


def ordinary(model, batches, local_data):
    _train(model, DataLoader(local_data, BATCH, shuffle=True))


def visiting(model, batches, local_data, received, state):
    state["visits"] = state.get("visits", 0) + received["visits"]
    ordinary(model, batches, local_data)


def message(model):
    return {"visits": 1}


def observing(model, batches, local_data, node, step):
    SEEN.append((node, step, local_data))
    assert type(batches.dataset) is type(local_data)
    ordinary(model, batches, local_data)


def editing(model, batches, local_data, node, edit, only=None):
    dataset, first = local_data.dataset, local_data.indices[0]
    if only in (None, node):
        match edit:
            case "targets":
                dataset.targets[first] = 1 if dataset.targets[first] == 0 else 0
            case "constant":
                dataset.targets = [0] * len(dataset)
            case "data":
                dataset.data[first, 1] = 9
            case "transform":
                dataset.transform = None
            case "subset_targets":
                local_data.targets[0] += 1
            case "subset_transform":
                local_data.transform = jitter
    ordinary(model, batches, local_data)


def failing(model, batches, local_data):
    local_data.dataset.transform = None
    raise ZeroDivisionError


def evaluate_raw(model, batches):
    """Score the attributes of the test set."""
    predictions = model(torch.tensor(batches.dataset.data)).argmax(1).tolist()
    return {"top_1": 100 * np.mean([a == b for a, b in zip(predictions, batches.dataset.targets)])}


def evaluate_indices(model, batches):
    """Return the sum of the samples' numbers, and the largest count of one label."""
    samples = list(batches.dataset)
    return {"numbers": sum(1024 * x[0] for x, _ in samples), "commonest": max(Counter(y for _, y in samples).values())}


def evaluate_observing(model, batches):
    SEEN.append(("evaluate", None, batches.dataset))
    return {"top_1": 0}


def evaluate_editing(model, batches):
    batches.dataset.targets = [0] * len(batches.dataset)
    return {"top_1": 0}


def fine_tuned(model, local_data):
    assert isinstance(local_data, Subset) and isinstance(local_data.dataset, Points)
    SEEN.append(("personal", None, local_data))
