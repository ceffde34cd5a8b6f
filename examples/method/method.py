"""A federated method to start from: clients stay near the global model, and the server clips their updates."""

import torch
from torch.nn import functional as F


def client(model, batches, optimizer, global_model, mu=0.01):
    """Train `model` for one round. The change of its weights is this client's update."""
    for x, y in batches:
        pairs = zip(model.parameters(), global_model.parameters(), strict=True)
        distance = sum((own - shared).square().sum() for own, shared in pairs)
        loss = F.cross_entropy(model(x), y) + mu / 2 * distance
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss


@torch.no_grad()
def server(model, clients, global_model):
    """Set the weights of `model` for the next round: clip each update to the median norm, and add their mean."""
    before = dict(global_model.named_parameters())
    updates = [{name: each.weights[name] - before[name] for name in before} for each in clients]
    norms = torch.stack([torch.cat([part.flatten() for part in update.values()]).norm() for update in updates])
    scales = (norms.median() / norms.clamp(min=1e-12)).clamp(max=1)
    for name, parameter in model.named_parameters():
        total = sum(scale * update[name] for scale, update in zip(scales, updates, strict=True))
        parameter.copy_(before[name] + total / len(clients))
    return {"median_norm": norms.median()}
