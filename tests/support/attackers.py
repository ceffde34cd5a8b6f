"""The user's own attackers, on a task in which every batch is a node's whole data."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters
from torch.utils.data import TensorDataset

NODES, BATCH, LR = 4, 8, 0.5
X = torch.randn(NODES * BATCH + 200, 2, 3, 3, generator=torch.Generator().manual_seed(0))
Y = X[:, 0, 0].argmax(1)


def data():
    return TensorDataset(X[:-200], Y[:-200]), TensorDataset(X[-200:], Y[-200:])


def in_order(labels, nodes, rng):
    return torch.arange(len(labels)).view(nodes, -1).tolist()


def net(norm=False):
    model = nn.Sequential(nn.Conv2d(2, 3, 2), nn.BatchNorm2d(3) if norm else nn.Tanh(), nn.Flatten(), nn.Linear(12, 3))
    for each in model.parameters():
        each.data = 0.3 * torch.randn(each.shape, generator=torch.Generator().manual_seed(1))
    return model


def forged(vector, model, step):
    """Depend on the step, and on the order of both vectors and of the result."""
    return (vector.roll(1, -1) - 0.1 * step * model.roll(2)) * torch.arange(len(model)).cos()


def on_gather(honest, count, model, step):
    return forged(honest.mean(0), model, step).expand(count, -1)


def on_rows(rows, model, step):
    return forged(rows, model, step)


class WithRule:
    def __call__(self, honest, count, rule, step, model=None):
        assert rule.f == 1 and rule.copy()(honest)[1] == rule(honest)[1] == 0
        return on_gather(honest, count, model, step)


def without_second(updates, f, layers):
    return updates.mean(0) * (torch.arange(updates.shape[1]) != 1)


def blend(inputs, alpha=0.5, noise=0.0):
    inputs[:, 1].mul_(1 - alpha).add_(3 * alpha)
    return inputs + noise * torch.randn(inputs.shape)


def projected(model, batches, optimizer, byzantine):
    start = parameters_to_vector(model.parameters()).detach()
    for x, y in batches:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()
        if byzantine:
            vector_to_parameters(parameters_to_vector(model.parameters()).detach().clamp(start - 0.1, start + 0.1), model.parameters())


def ascending(model, batch, byzantine):
    return F.cross_entropy(model(batch[0]), batch[1]) * (-1 if byzantine else 1)
