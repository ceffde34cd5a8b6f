"""HeteroFL: Diao et al., "HeteroFL: Computation and Communication Efficient Federated Learning for Heterogeneous
Clients", ICLR 2021.

Each client receives, trains and uploads only the first hidden units of the server's network. The server averages each
weight over the clients that have it. The paper's normalization and scaler are left out.
"""

import math

import torch
from torch import nn
from torch.nn import functional as F


def network(shape, classes, width=64):
    return nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), width), nn.ReLU(), nn.Linear(width, classes))


def forward(weights, x):
    hidden = F.linear(x.flatten(1), weights["1.weight"], weights["1.bias"]).relu()
    return F.linear(hidden, weights["3.weight"], weights["3.bias"])


def narrowed(weights, width):
    """Return views of the weights of the first hidden units."""
    parts = {"1.weight": slice(width), "1.bias": slice(width), "3.weight": (..., slice(width)), "3.bias": ...}
    return {name: weights[name][part] for name, part in parts.items()}


def message(model, state, client, widths):
    return narrowed(state or model.state_dict(), widths[client % len(widths)])


def client(model, batches, optimizer, received, upload):
    """Train the received slice within the model. The other units get no gradient."""
    width = len(received["1.bias"])
    for name, part in narrowed(model.state_dict(), width).items():
        part.copy_(received[name])
    for x, y in batches:
        loss = F.cross_entropy(forward(narrowed(dict(model.named_parameters()), width), x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    upload.update(narrowed(model.state_dict(), width))
    return loss


def server(model, clients, state):
    for name, old in (dict(state) or model.state_dict()).items():
        total, count = torch.zeros_like(old), torch.zeros_like(old)
        for each in clients:
            corner = tuple(map(slice, each.upload[name].shape))
            total[corner] += each.upload[name]
            count[corner] += 1
        state[name] = torch.where(count > 0, total / count, old)


def evaluate(model, batches, received):
    """Score the slice that the client would receive next."""
    return {"top_1": 100 * torch.cat([forward(received, x).argmax(1) == y for x, y in batches]).float().mean()}
