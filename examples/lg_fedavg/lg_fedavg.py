"""LG-FedAvg: Liang et al., "Think Locally, Act Globally: Federated Learning with Local and Global Representations",
2020.

Each client has an encoder of its own architecture, and keeps its weights in `state`. The spec's `model` is only the
head that all clients share, so only the head travels. The paper's initial rounds of plain FedAvg are left out.
"""

import torch
from torch import nn
from torch.nn import functional as F

FEATURES = 32


class Head(nn.Module):
    def __init__(self, classes):
        super().__init__()
        self.classify = nn.Linear(FEATURES, classes)


def encoder(node):
    """Return a new encoder of 8 x 8 images: an MLP for an even id, and a CNN for an odd one. No two have one width."""
    width = 8 + 2 * node
    if node % 2 == 0:
        layers = nn.Flatten(), nn.Linear(64, 4 * width), nn.ReLU(), nn.Linear(4 * width, FEATURES)
    else:
        layers = nn.Conv2d(1, width, 3, stride=2), nn.ReLU(), nn.Flatten(), nn.Linear(9 * width, FEATURES)
    return nn.Sequential(*layers, nn.ReLU())


def network_of(node, state, model):
    """Return a client's encoder followed by the shared head."""
    own = encoder(node).to(model.classify.weight.device)
    if state:
        own.load_state_dict(state["encoder"])
    return nn.Sequential(own, model.classify)


def client(model, batches, node, state, lr=0.1):
    network = network_of(node, state, model)
    optimizer = torch.optim.SGD(network.parameters(), lr)
    for x, y in batches:
        loss = F.cross_entropy(network(x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    state["encoder"] = network[0].state_dict()
    return loss


def evaluate(model, batches, node, state):
    network = network_of(node, state, model).eval()
    return {"top_1": 100 * torch.cat([network(x).argmax(1) == y for x, y in batches]).float().mean()}
