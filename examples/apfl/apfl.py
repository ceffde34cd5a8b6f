"""APFL: Deng, Kamani and Mahdavi, "Adaptive Personalized Federated Learning", 2020.

Each client keeps a local model beside the global one, and predicts with a mix of the two. The mixing weight `alpha` is
fixed here; the paper can also learn it.
"""

import torch
from torch.func import functional_call
from torch.nn import functional as F


def client(model, batches, optimizer, state, alpha, lr):
    """Train the global model as FedAvg does, and the local one through the mix."""
    local = state.setdefault("local", {name: each.detach().clone() for name, each in model.named_parameters()})
    for x, y in batches:
        mixed = {
            name: each.detach().lerp(local[name], alpha).requires_grad_() for name, each in model.named_parameters()
        }
        gradients = torch.autograd.grad(F.cross_entropy(functional_call(model, mixed, x), y), list(mixed.values()))
        for name, gradient in zip(mixed, gradients, strict=True):
            local[name] -= lr * alpha * gradient

        loss = F.cross_entropy(model(x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    return loss


@torch.no_grad()
def mix(model, state, alpha):
    """Give `model` the weights with which this client predicts. A client that has not trained uses the global ones."""
    for name, local in state.get("local", {}).items():
        model.get_parameter(name).lerp_(local, alpha)
