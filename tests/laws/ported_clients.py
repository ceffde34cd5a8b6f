"""Clients that bring their own loop over `local_data`, as those of ported repositories do."""

import copy
from collections import UserList
from functools import cache
from itertools import count, islice

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, Subset, TensorDataset

CLIENTS, SIZE, BATCH = 3, 400, 10
LENGTHS = UserList()  # of each call's `local_data`. A list would lose the entries of trial calls.
CALLERS = UserList()


def data(size=SIZE):
    x = torch.randn(CLIENTS * SIZE, 4, generator=torch.Generator().manual_seed(0))
    whole = TensorDataset(x, x[:, :3].argmax(1))
    return whole, Subset(whole, range(30)), {node: range(node * SIZE, node * SIZE + size) for node in range(CLIENTS)}


def net():
    model = nn.Linear(4, 3)
    model.register_buffer("late", torch.zeros(()))
    model.weight.data, model.bias.data = torch.arange(12.0).view(3, 4).sin(), torch.zeros(3)
    return model


same_net = cache(net)


class Share:
    def __init__(self, dataset, indices):
        self.dataset, self.indices = dataset, list(indices)

    def __len__(self):
        return len(self.indices)

    def __getitem__(self, at):
        return self.dataset[self.indices[at]]


def train(model, local_data, loader=None, loss=F.cross_entropy):
    LENGTHS.append(len(local_data))
    for x, y in DataLoader(Share(local_data, range(len(local_data))), BATCH) if loader is None else loader:
        model.zero_grad()
        loss(model(x), y).backward()
        for parameter in model.parameters():
            parameter.data -= 0.05 * parameter.grad


def ordinary(model, batches, local_data):
    train(model, local_data)


def with_step(model, batches, local_data, step):
    train(model, local_data)


def on_batches(model, batches):
    train(model, range(len(batches) * BATCH), batches)


def counting_labels(model, batches, local_data):
    assert len({int(y) for _, y in local_data}) == 3
    train(model, local_data)


def with_workers(model, batches, local_data):
    train(model, local_data, DataLoader(local_data, BATCH, num_workers=1))


def split_in_state(model, batches, local_data, state):
    indices = state.setdefault("train", list(range(len(local_data) * 4 // 5)))
    train(model, local_data, DataLoader(Share(local_data, indices), BATCH))


def tiny_validation(model, batches, local_data):
    held = Share(local_data, range(len(local_data) // 10))
    DataLoader(held, len(held) // 10)  # It raises for fewer than 100 samples.
    train(model, local_data)


def late_buffer(model, batches, local_data):
    def loader():
        for number, batch in enumerate(DataLoader(local_data, BATCH)):
            if number == 30:
                model.late += 1
            yield batch

    train(model, local_data, loader())


def cycling(model, batches, local_data):
    """Cycle a loader over a third of the samples, with batches that are larger than the spec's."""
    loader = DataLoader(Share(local_data, range(len(local_data) // 3)), 3 * BATCH, drop_last=True)

    def forever():
        if not len(loader):
            raise KeyboardInterrupt("this loop would never end")  # No handler of errors may hide it.
        while True:
            yield from loader

    train(model, local_data, islice(forever(), 6))


def first_upload(model, batches, local_data, step, upload):
    if step == 1:
        upload["labels"] = torch.stack([y for _, y in local_data])
    train(model, local_data)


def average(model, clients):
    states = [each.state_dict() for each in clients]
    model.load_state_dict({name: sum(each[name] for each in states) / len(states) for name in states[0]})


class Leaking:
    """From some batch on, its loss depends on the number of calls of this instance, which all nodes share."""

    def __init__(self, after=0, fewest=0):
        self.after, self.fewest = after, fewest

    def __call__(self, model, batches, local_data):
        CALLERS.append(self)
        calls, numbers = CALLERS.count(self), count()
        if len(local_data) >= self.fewest:
            train(model, local_data, loss=lambda *pair: F.cross_entropy(*pair) / (calls if next(numbers) >= self.after else 1))


class Slow:
    weights = {}


def with_slow_weights(model, batches, local_data, every):
    """Move halfway back to weights in a class variable, which all nodes share, after every few batches."""
    for number, batch in enumerate(DataLoader(local_data, BATCH), 1):
        train(model, local_data, [batch])
        for name, each in model.named_parameters() if number % every == 0 else ():
            each.data.copy_(Slow.weights.setdefault(name, each.detach().clone()).lerp_(each.detach(), 0.5))


STEPS_SEEN = []


def with_history(model, batches, local_data):
    STEPS_SEEN.append(len(local_data))
    train(model, local_data)


class KeepingLoader:
    def __init__(self):
        self.loader = None

    def __call__(self, model, batches, local_data):
        self.loader = self.loader or DataLoader(local_data, BATCH)
        train(model, local_data, self.loader)


def without_labels(model, batches, local_data):
    train(model, local_data, loss=lambda logits, y: logits.square().mean())


def without_samples(model, batches, local_data):
    for parameter in model.parameters():
        parameter.data *= 0.9


def plain_fedavg(client, rounds, size=SIZE):
    """Return the weights after a plain loop in which all clients take part."""
    (whole, _, shards), model, states = data(size), net(), [{} for _ in range(CLIENTS)]
    names = client.__code__.co_varnames[2 : client.__code__.co_argcount]
    for step in range(1, rounds + 1):
        copies = [copy.deepcopy(model) for _ in shards]
        for node, own in enumerate(copies):
            offered = {"local_data": Subset(whole, shards[node]), "state": states[node], "step": step, "upload": {}}
            client(own, None, **{name: offered[name] for name in names})
        model.load_state_dict({name: sum(each.state_dict()[name] for each in copies) / CLIENTS for name in model.state_dict()})
    return model.state_dict()
