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
    seen, losses = [], []
    for x, y in batches:
        z = model.body(x)
        targets = torch.stack([received.get(label, own) for label, own in zip(y.tolist(), z.detach(), strict=True)])
        loss = F.cross_entropy(model.head(z), y) + weight * F.mse_loss(z, targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        seen.append((z.detach(), y))
        losses.append(loss.detach())
    z, y = map(torch.cat, zip(*seen, strict=True))
    upload.update({label: z[y == label].mean(0) for label in y.unique().tolist()})
    return torch.stack(losses).mean()


def server(model, clients, state, aggregate):
    """Aggregate each class over the clients that have it."""
    state.clear()
    for label in sorted({label for one in clients for label in one.upload}):
        state[label] = aggregate([one.upload[label] for one in clients if label in one.upload])


def message(model, state):
    return state


def evaluate(model, batches, received):
    """Classify by the nearest global prototype, or by the head before there are any."""
    z, y = map(torch.cat, zip(*((model.body(x), y) for x, y in batches), strict=True))
    predicted = model.head(z).argmax(1)
    if received:
        predicted = y.new_tensor(list(received))[torch.cdist(z, torch.stack(list(received.values()))).argmin(1)]
    return {"top_1": 100 * (predicted == y).float().mean()}
