"""FedIIR: Guo et al., "Out-of-Distribution Generalization of Federated Learning via Implicit Invariant Relationships",
ICML 2023.

A round has two exchanges. First the clients report the gradient of the classifier at the global model. Then they train
with a penalty on the distance of that gradient from the server's moving average.
"""

import math

import torch
from torch import nn
from torch.nn import functional as F


class Net(nn.Module):
    def __init__(self, shape, classes, width=64):
        super().__init__()
        self.body = nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), width), nn.ReLU())
        self.head = nn.Linear(width, classes)

    def forward(self, x):
        return self.head(self.body(x))


def head_gradient(model, loss, create_graph=False):
    parts = torch.autograd.grad(loss, list(model.head.parameters()), create_graph=create_graph)
    return torch.cat([part.flatten() for part in parts])


def client(model, batches, optimizer, exchange, received, upload, penalty=0.01):
    if exchange == 1:
        upload["sum"] = sum(head_gradient(model, F.cross_entropy(model(x), y)) for x, y in batches)
        upload["batches"] = len(batches)
        return None
    losses = []
    for x, y in batches:
        loss = F.cross_entropy(model(x), y)
        distance = (head_gradient(model, loss, create_graph=True) - received["gradient"]).square().sum()
        optimizer.zero_grad()
        (loss + penalty * distance).backward()
        optimizer.step()
        losses.append(loss.detach())
    return torch.stack(losses).mean()


def server(model, clients, state, exchange, decay=0.95):
    """Average the gradients of all batches of the cohort. After the second exchange, FedAvg's own step is enough."""
    if exchange == 1:
        mean = sum(each.upload["sum"] for each in clients) / sum(each.upload["batches"] for each in clients)
        state["gradient"] = decay * state.get("gradient", 0) + (1 - decay) * mean


def message(model, state, exchange):
    return state if exchange == 2 else {}
