"""Ordinary ways of writing a method, and one function and one class of each kind that uses them. No kuiper here."""

import copy
import math
import random
from collections import Counter, defaultdict

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.data import TensorDataset

CLIENTS, SAMPLES = 4, 24


def data():
    generator = torch.Generator().manual_seed(0)
    return tuple(TensorDataset(torch.randn(SAMPLES, 4, generator=generator), torch.arange(SAMPLES) % 3) for _ in range(2))


def net():
    return nn.Linear(4, 3)


def integer_keys(state, x):
    state[len(state)] = torch.tensor(x)
    return sum(key * value for key, value in state.items())


def setdefault(state, x):
    state.setdefault("history", []).append(x)
    return sum(state["history"])


def update(state, x):
    state.update(mean=0.5 * state.get("mean", 0) + torch.tensor(x))
    return state["mean"]


def counter(state, x):
    state.setdefault("counts", Counter()).update({7: 1})
    return state["counts"][7] + state["counts"][8]


def default_dict(state, x):
    lists = state.setdefault("lists", defaultdict(list))
    lists[len(lists)].append(x)
    return len(lists)


def numbers(state, x):
    state["calls"], state["last"], earlier = state.get("calls", 0) + 1, np.float32(x), state.get("last", 0)
    return state["calls"] + earlier


def arrays(state, x):
    state.setdefault("array", np.zeros(2))[1] += x
    state.setdefault("tensor", torch.zeros(2)).add_(1)
    return state["array"][1] + state["tensor"][0]


def generators(state, x):
    return torch.rand(()) + np.random.rand() + random.random()


def assign_data(model, values):
    for parameter, value in zip(model.parameters(), values, strict=True):
        parameter.data = value
    return model


def load_state_dict(model, values):
    model.load_state_dict(dict(zip(model.state_dict(), values, strict=True)))
    return model


def from_vector(model, values):
    vector_to_parameters(parameters_to_vector(values), model.parameters())
    return model


def deepcopy(model, values):
    return load_state_dict(model, assign_data(copy.deepcopy(model), values).state_dict().values())


IN_STATE = {each.__name__: each for each in (integer_keys, setdefault, update, counter, default_dict, numbers, arrays)}
ON_MODEL = {each.__name__: each for each in (assign_data, load_state_dict, from_vector, deepcopy)}
OTHERS = {"generators": generators, "attributes": numbers, "callable_class": lambda state, x: x}


def factor(way, state, x):
    """A number near 1 that depends on x, and on what the way remembers or draws."""
    x = float(x.detach() if torch.is_tensor(x) else x)
    return 1 + 0.3 * math.sin((IN_STATE | OTHERS).get(way, OTHERS["callable_class"])(state, x))


def scaled(model, way, scale):
    return ON_MODEL.get(way, load_state_dict)(model, [scale * each.detach() for each in model.parameters()])


def train_step(model, batch, way, state):
    scale, before = factor(way, state, batch[0].mean()), [each.detach().clone() for each in model.parameters()]
    loss = F.cross_entropy(scaled(model, way, scale)(batch[0]), batch[1])
    loss.backward()
    ON_MODEL.get(way, load_state_dict)(model, before)
    return loss.detach()


def local_update(model, batches, optimizer, way, state):
    scaled(model, way, factor(way, state, model.bias[0]))
    train(model, batches, optimizer)


def train(model, batches, optimizer, received=None):
    for x, y in batches:
        optimizer.zero_grad()
        (F.cross_entropy(model(x), y) * (received["scale"] if received else 1)).backward()
        optimizer.step()


def evaluate(model, batches, way, state):
    return score(scaled(model, way, factor(way, state, model.bias[0].detach())), batches)


def score(model, batches):
    return {"loss": sum(F.cross_entropy(model(x), y) for x, y in batches)}


def server_update(model, clients, way, state):
    scaled(model, way, factor(way, state, model.bias[0]))


def server_message(model, way, state):
    return {"scale": scaled(model, way, factor(way, state, model.bias[0])).weight.detach().norm()}


def aggregator(updates, f, way, state):
    return factor(way, state, updates.norm()) * updates.mean(0)


def pre_aggregator(updates, f, way, state):
    return factor(way, state, updates.norm()) * updates


def attack(honest, count, way, state):
    return -factor(way, state, honest.norm()) * honest.mean(0).expand(count, -1)


def selector(available, count, step, way, state):
    return np.roll(available, int(100 * factor(way, state, step)))[:count]


def partition(labels, nodes, rng, way, state):
    return np.split(np.roll(np.arange(len(labels)), int(100 * factor(way, state, nodes))), nodes)


def in_order(labels, nodes, rng):
    return np.split(np.arange(len(labels)), nodes)


class compressor:
    def __init__(self, way, state):
        self.way = way

    def encode(self, vector):
        return factor(self.way, vars(self), vector.norm()) * vector

    def decode(self, encoded, size):
        return encoded


class Way:
    """The classes keep on `self` what the functions keep in `state`."""

    def __init__(self, way):
        self.way = way


class Compressor(Way):
    encode, decode = compressor.encode, compressor.decode


class TrainStep(Way):
    def __call__(self, model, batch):
        return train_step(model, batch, self.way, vars(self))


class LocalUpdate(Way):
    def __call__(self, model, batches, optimizer):
        return local_update(model, batches, optimizer, self.way, vars(self))


class Evaluate(Way):
    def __call__(self, model, batches):
        return evaluate(model, batches, self.way, vars(self))


class ServerUpdate(Way):
    def __call__(self, model, clients):
        return server_update(model, clients, self.way, vars(self))


class ServerMessage(Way):
    def __call__(self, model):
        return server_message(model, self.way, vars(self))


class Aggregator(Way):
    def __call__(self, updates, f):
        return aggregator(updates, f, self.way, vars(self))


class PreAggregator(Way):
    def __call__(self, updates, f):
        return pre_aggregator(updates, f, self.way, vars(self))


class Attack(Way):
    def __call__(self, honest, count):
        return attack(honest, count, self.way, vars(self))


class Selector(Way):
    def __call__(self, available, count, step):
        return selector(available, count, step, self.way, vars(self))


class Partition(Way):
    def __call__(self, labels, nodes, rng):
        return partition(labels, nodes, rng, self.way, vars(self))
