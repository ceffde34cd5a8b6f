"""FedRep: Collins et al., "Exploiting Shared Representations for Personalized Federated Learning", ICML 2021.

A client first fits its own head to the shared body, and then trains the body under that head. The spec's `fedper` keeps
each head on its client and averages the bodies.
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


def update(model, batches, optimizer, head_passes=3):
    """Train the head for `head_passes` passes over the batches, and then the body for one. Return the body's loss."""
    for _ in range(head_passes):
        train_only(model.head, model, batches, optimizer)
    return train_only(model.body, model, batches, optimizer)


def train_only(part, model, batches, optimizer):
    """Make one pass with the rest of the model frozen, and return the mean loss."""
    model.requires_grad_(False)
    part.requires_grad_(True)
    losses = []
    for x, y in batches:
        loss = F.cross_entropy(model(x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(loss.detach())
    return torch.stack(losses).mean()
