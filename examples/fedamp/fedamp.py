"""FedAMP: Huang et al., "Personalized Cross-Silo Federated Learning on Non-IID Data", AAAI 2021.

The server sends each client its own mixture of all clients' models, in which similar models weigh more. The client
trains its model towards that mixture.
"""

import torch
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector


def client(model, batches, optimizer, received, upload, proximal=1.0):
    """Minimize the loss plus proximal / 2 * ||w - mixture||^2. The paper's lambda / alpha is `proximal`."""
    losses = []
    for x, y in batches:
        loss = F.cross_entropy(model(x), y)
        losses.append(loss.detach())
        if received:
            loss = loss + proximal / 2 * (parameters_to_vector(model.parameters()) - received["mixture"]).square().sum()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    upload["model"] = parameters_to_vector(model.parameters()).detach()
    return torch.stack(losses).mean()


def server(model, clients, state):
    """Keep each client's latest model."""
    for each in clients:
        state[each.id] = each.upload["model"]


def message(model, client, state, alpha=0.1, sigma=1.0):
    """Mix the models with the weights alpha * A'(||w_i - w_j||^2), where A(x) = 1 - exp(-x / sigma)."""
    if client not in state:
        return {}
    own = state[client]
    shift, total = torch.zeros_like(own), 0.0
    for other in sorted(state.keys() - {client}):
        difference = state[other] - own
        weight = alpha / sigma * torch.exp(-difference.dot(difference) / sigma)
        shift += weight * difference
        total += weight.item()
    return {"mixture": own + shift / max(total, 1)}  # The paper assumes an alpha that keeps the mixture convex.
