"""Functions and classes that once gave wrong results without a warning."""

import copy

import torch
from torch import nn
from torch.nn import functional as F

from kuiper.algorithms import federated
from kuiper.algorithms.federated import Scaffold as Parent
from tests.laws.ways import score, train

STARTS = []


def normalized():
    return nn.Sequential(nn.Linear(4, 5), nn.BatchNorm1d(5), nn.Linear(5, 3))


def late_clamp(model, batch):
    for parameter in model.parameters():
        parameter.data.clamp_(-0.6, 0.6)
    return F.cross_entropy(model(batch[0]), batch[1])


def sized(model, batches, optimizer, step=0.01, node=0):
    train(model, batches, optimizer)


def accuracy(model, batches):
    return {"top_1": 100 * sum((model(x).argmax(1) == y).sum() for x, y in batches) / len(batches.dataset)}


def teacher(model, batches, optimizer):
    copy.deepcopy(model).eval()(next(iter(batches))[0])
    train(model, batches, optimizer)


def counting(model, batches, optimizer, state):
    STARTS.append(state.get("calls", 0))
    train(model, batches, optimizer)
    state.update(calls=STARTS[-1] + 1, optimizer=optimizer.state_dict())


def counting_too(model, batches, optimizer, state):
    counting(model, batches, optimizer, state)


class KeepsRate:
    def __init__(self, lr, way):
        self.lr, self.way, self.calls = lr, way, 0
        self.own = torch.optim.SGD([torch.zeros(1)], lr)

    def __call__(self, model, batches):
        if self.way == "decayed":
            self.lr *= 0.9
        if self.way == "scheduled":
            self.own.param_groups[0]["lr"] *= 0.9
        if self.way == "created" and not self.calls:
            self.own = torch.optim.SGD(model.parameters(), self.lr)
        self.calls += 1
        train(model, batches, torch.optim.SGD(model.parameters(), min(self.lr, self.own.param_groups[0]["lr"])))


def writes_state(model, batches, state):
    state["seen"] = True
    return score(model, batches)


def swaps_weights(model, batches):
    found = score(model, batches)
    for parameter in model.parameters():
        parameter.data = torch.zeros_like(parameter)
    return found


def proximal(model, batches, optimizer, global_model, aliases=False):
    """Pull towards `global_model`, and perhaps leave that as another name of the model."""
    train(model, batches, optimizer)
    for own, received in zip(model.parameters(), global_model.parameters(), strict=True):
        own.data.lerp_(received, 0.5)
        received.data = own.data if aliases else received.data


def logits(model):
    return {"logits": model(torch.ones(2, 4)).detach()}


def late_logits(model, step):
    return logits(model) if step > 1 else {}


def receiving(model, batches, optimizer, received):
    train(model, batches, optimizer)


def writes_global_model(model, clients, global_model):
    global_model.load_state_dict({name: each + 1 for name, each in model.state_dict().items()})


def by_name(updates, f, state):
    state["v"] = 0.5 * state.get("v", 0) + updates.median(0).values
    return state["v"].clone()


def in_place(updates, f, state):
    return state.setdefault(0, torch.zeros_like(updates[0])).mul_(0.5).add_(updates.median(0).values)


class OnSelf:
    v = 0

    def __call__(self, updates, f):
        self.v = 0.5 * self.v + updates.median(0).values
        return self.v


class Learned(nn.Module):
    """An aggregator that trains a scale of its own."""

    def __init__(self, lr):
        super().__init__()
        self.scale = nn.Parameter(torch.ones(()))
        self.optimizer = torch.optim.Adam(self.parameters(), lr)

    def forward(self, updates, f):
        with torch.enable_grad():
            self.optimizer.zero_grad()
            (self.scale * updates.norm() - 3).square().backward()
        self.optimizer.step()
        return self.scale.detach() * updates.mean(0)


def noise(rows):
    return torch.randn_like(rows)


class KeepsScale:
    def __init__(self, sends_scale=False):
        self.sends_scale = sends_scale

    def encode(self, vector):
        self.scale = vector.abs().max()[None] / 127
        return (vector / self.scale).round().to(torch.int8), self.scale

    def decode(self, encoded, size):
        return encoded[0] * (encoded[1] if self.sends_scale else self.scale)


class Empty(Parent):
    pass


class Grandchild(Empty):
    pass


class Dotted(federated.FedNova):
    pass


class Accepting(Empty):
    accepts_local_update = True


Made = type("Made", (Parent,), {"__module__": __name__})
