"""Zeno: Xie, Koyejo and Gupta, "Zeno: Distributed Stochastic Gradient Descent with Suspicion-based Fault-tolerance",
ICML 2019.

The server tests each client's model on its own data, and averages those with the best scores. It needs no honest
majority. The paper scores gradients; here the update of a round takes their place.
"""

import math

import torch
from sklearn.datasets import load_digits
from torch.func import functional_call
from torch.nn import functional as F
from torch.utils.data import TensorDataset


def digits():
    """Return scikit-learn's digits in three disjoint parts: for the clients, for the test, and for the server."""
    images, labels = load_digits(return_X_y=True)
    x, y = torch.tensor(images, dtype=torch.float32) / 16, torch.tensor(labels)
    order = torch.randperm(len(x), generator=torch.Generator().manual_seed(0))
    return [TensorDataset(x[part], y[part]) for part in order.tensor_split((1300, 1700))]


def load():
    return digits()[:2]


def server_data():
    return digits()[2].tensors


@torch.no_grad()
def server(model, clients, global_model, data, drop, rho=0.0005, samples=64):
    """Leave out the `drop` clients with the highest loss plus `rho` times the squared norm of their update."""
    # The samples are drawn after the updates have arrived, so attackers cannot adapt to them.
    batch = torch.randperm(len(data[0]))[:samples]
    x, y = (part[batch].to(next(model.parameters()).device) for part in data)

    def suspicion(client):
        loss = F.cross_entropy(functional_call(global_model.eval(), dict(client.weights), x), y)
        norm = sum((client.weights[name] - before).square().sum() for name, before in global_model.named_parameters())
        return (loss + rho * norm).nan_to_num(nan=math.inf).item()

    ranked = sorted(clients, key=suspicion)
    count = max(1, len(ranked) - drop)
    for name in ranked[0].weights:
        model.state_dict()[name].copy_(sum(each.weights[name] for each in ranked[:count]) / count)
    return {"rejected": [each.id for each in ranked[count:]]}
