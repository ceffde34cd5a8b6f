"""A user's datasets, partitions and steps. The first feature of a sample is its number, and its class is that modulo 4."""

import numpy as np
import torch
from torch.utils.data import DataLoader, TensorDataset, default_collate, random_split

from kuiper.data import Dataset

Y = torch.arange(200) % 4
X = torch.cat([torch.arange(200)[:, None] / 256, torch.eye(4)[Y] + 0.7 * torch.randn(200, 4, generator=torch.Generator().manual_seed(0))], 1)
TEST = TensorDataset(X[160:], Y[160:])


def mine(name, **arguments):
    return {"_target_": f"{__name__}.{name}", **arguments}


def in_memory():
    return Dataset(X[:160], Y[:160], X[160:], Y[160:], 4)


def wrapped():
    return list(zip(X[:160], Y[:160].tolist())), TEST


def binary():
    return TensorDataset(X[:160], (Y[:160, None] % 2).float()), TensorDataset(X[160:], (Y[160:, None] % 2).float())


def sorted_batches():
    def collate(samples):
        return default_collate(sorted(samples, key=lambda sample: sample[0][1]))

    return DataLoader(wrapped()[0], 8, collate_fn=collate), DataLoader(TEST, 8, collate_fn=collate)


def client(client):
    return TensorDataset(X.split(40)[client], Y.split(40)[client]), TEST


def clients():
    return [client(number)[0] for number in range(4)], TEST


def drawn():
    return tuple(random_split(TensorDataset(X, Y), [160, 40]))


def model():
    layer = torch.nn.Linear(5, 4, bias=False)
    torch.nn.init.zeros_(layer.weight)
    return layer


def blocks(labels, nodes, rng, tag=None):
    return np.array_split(np.arange(len(labels)), nodes)


def shuffled(labels, nodes, rng, is_seeded):
    order = np.random.permutation(len(labels)) if is_seeded else np.random.default_rng().permutation(len(labels))
    return np.array_split(rng.permutation(order), nodes)


def one_class_each(labels, nodes, rng):
    return [np.flatnonzero(labels == node) for node in range(nodes)]


def train(model, batches, optimizer):
    for x, y in batches:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


def train_on_loader(model, batches, optimizer, local_data):
    train(model, DataLoader(local_data, 40), optimizer)


def evaluate(model, batches, state):
    return {"top_1": 100 * torch.cat([model(x).argmax(1) == y for x, y in batches]).float().mean().item()}


def random_labels(labels, classes):
    return torch.where(torch.rand(labels.shape) < 0.02, torch.randint(classes, labels.shape), labels)


def drawn_map(labels, classes):
    return torch.randperm(classes)[labels]


def from_largest(labels, classes):
    return labels.max() - labels
