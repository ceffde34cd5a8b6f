"""MOON: Li, He and Song, "Model-Contrastive Federated Learning", CVPR 2021.

A client pulls its representation of each sample towards that of the global model, and pushes it away from that of its
own model of the last round in which it trained.
"""

import math

import torch
from torch import nn
from torch.func import functional_call
from torch.nn import functional as F


class Net(nn.Module):
    """An encoder, a projection head and an output layer. Returns the logits and the representation."""

    def __init__(self, shape, classes, width=128, projection=64):
        super().__init__()
        self.encoder = nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), width), nn.ReLU())
        self.projection = nn.Sequential(nn.Linear(width, width), nn.ReLU(), nn.Linear(width, projection))
        self.output = nn.Linear(projection, classes)

    def forward(self, x):
        z = self.projection(self.encoder(x))
        return self.output(z), z


def update(model, batches, optimizer, global_model, state, mu=1.0, temperature=0.5):
    """Train on the cross entropy plus `mu` times the model-contrastive loss."""
    # In a client's first round both models are the global one, so the contrastive loss has no gradient.
    previous = state.get("previous", global_model.state_dict())
    losses = []
    for x, y in batches:
        logits, z = model(x)
        _, z_global = global_model(x)
        _, z_previous = functional_call(global_model, previous, x)
        similarities = torch.stack([F.cosine_similarity(z, z_global), F.cosine_similarity(z, z_previous)], dim=1)
        contrastive = -F.log_softmax(similarities / temperature, dim=1)[:, 0].mean()
        loss = F.cross_entropy(logits, y) + mu * contrastive
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(torch.stack([loss, contrastive]).detach())
    state["previous"] = model.state_dict()
    loss, contrastive = torch.stack(losses).mean(0)
    return {"loss": loss, "contrastive": contrastive}
