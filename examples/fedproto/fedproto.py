"""FedProto: Tan et al., "FedProto: Federated Prototype Learning across Heterogeneous Clients", AAAI 2022.

Clients keep their models, and share only the mean representation of each class. The server weights clients equally.
"""

import math

import torch
from torch import nn
from torch.nn import functional as F


class Net(nn.Module):
    def __init__(self, shape, classes, width=64):
        super().__init__()
        self.body = nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), width), nn.BatchNorm1d(width), nn.ReLU())
        self.head = nn.Linear(width, classes)

    def forward(self, x):
        return self.head(self.body(x))


def client(model, batches, optimizer, received, upload, weight=1.0):
    """Pull each representation towards the global prototype of its class, and upload this client's prototypes."""
    sums, counts, losses = 0, 0, []
    for x, y in batches:
        z = model.body(x)
        loss = F.cross_entropy(model.head(z), y)
        if received:
            targets = torch.where(received["known"][y, None], received["prototypes"][y], z.detach())
            loss = loss + weight * F.mse_loss(z, targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        members = F.one_hot(y, model.head.out_features).to(z.dtype)
        sums, counts = sums + members.T @ z.detach(), counts + members.sum(0)
        losses.append(loss.detach())
    upload["prototypes"], upload["known"] = sums / counts.clamp(min=1)[:, None], counts > 0
    return torch.stack(losses).mean()


def server(model, clients, state, aggregate):
    """Aggregate each class over the clients that have it."""
    state["prototypes"] = torch.zeros_like(clients[0].upload["prototypes"])
    state["known"] = torch.stack([one.upload["known"] for one in clients]).any(0)
    for c in state["known"].nonzero()[:, 0].tolist():
        state["prototypes"][c] = aggregate([one.upload["prototypes"][c] for one in clients if one.upload["known"][c]])


def message(model, state):
    return dict(state)


def evaluate(model, batches, received):
    """Classify by the nearest global prototype, or by the head before there are any."""
    z, y = map(torch.cat, zip(*((model.body(x), y) for x, y in batches), strict=True))
    scores = model.head(z)
    if received:
        scores = -torch.cdist(z, received["prototypes"]).masked_fill(~received["known"], math.inf)
    return {"top_1": 100 * (scores.argmax(1) == y).float().mean()}
