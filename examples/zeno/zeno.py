"""Zeno: Xie, Koyejo and Gupta, "Zeno: Distributed Stochastic Gradient Descent with Suspicion-based Fault-tolerance",
ICML 2019.

The server tests each client's model on a few clean samples, and averages those with the best scores. It needs no honest
majority. The paper scores gradients; here the update of a round takes their place.

The authors' server draws new samples from the training set in each step. A server has no training set here, so the
honest clients of a round lend it some. This stands in for trusted data: a real server cannot tell who is honest.
"""

import math

import torch
from torch.func import functional_call
from torch.nn import functional as F
from torch.utils.data import DataLoader


def client(model, batches, optimizer, byzantine, upload, samples=4):
    """Train as FedAvg does, and lend the server some random samples."""
    losses = []
    for x, y in batches:
        loss = F.cross_entropy(model(x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(loss.detach())
    if not byzantine:
        drawn = torch.randperm(len(batches.dataset))[:samples].tolist()
        [(upload["x"], upload["y"])] = DataLoader(batches.dataset, batch_sampler=[drawn])
    return torch.stack(losses).mean()


@torch.no_grad()
def server(model, clients, global_model, attackers, workers, drop=None, rho=0.0005):
    """Leave out the `drop` clients with the highest loss plus `rho` times the squared norm of their update.

    By default, the share that is left out is that of the `attackers` among the `workers`, rounded up.
    """
    lent, before = [each.upload for each in clients if each.upload], global_model.state_dict()
    if not lent:  # Nothing can be tested.
        model.load_state_dict(before)
        return {"rejected": [each.id for each in clients]}
    x, y = (torch.cat([upload[part] for upload in lent]) for part in "xy")

    def suspicion(client):
        loss = F.cross_entropy(functional_call(global_model, dict(client.weights), x), y)
        norm = sum((client.weights[name] - before[name]).square().sum() for name in client.weights)
        return (loss + rho * norm).nan_to_num(nan=math.inf).item()

    ranked = sorted(clients, key=suspicion)
    drop = math.ceil(attackers * len(clients) / workers) if drop is None else drop
    count = max(1, len(ranked) - drop)
    for name in ranked[0].weights:
        model.state_dict()[name].copy_(sum(each.weights[name] for each in ranked[:count]) / count)
    return {"rejected": [each.id for each in ranked[count:]]}
