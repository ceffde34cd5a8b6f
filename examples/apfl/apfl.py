"""APFL: Deng, Kamani and Mahdavi, "Adaptive Personalized Federated Learning", 2020.

Each client keeps a local model beside the global one, and predicts with a mix of the two. As in the authors' code, the
mix is of the logits; the paper mixes the weights. The local share `alpha` is fixed; the paper can also learn it.
"""

import copy

import torch
from torch.nn import functional as F


def client(model, batches, optimizer, state, alpha=0.5):
    """Train the global model as FedAvg does, and the local one through the mix, with an optimizer of the same kind."""
    local, losses = local_model(model, state), []
    local_optimizer = type(optimizer)([optimizer.param_groups[0] | {"params": list(local.parameters())}])
    for x, y in batches:
        loss = F.cross_entropy(model(x), y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(loss.detach())

        with torch.no_grad():
            shared = model(x)
        local_optimizer.zero_grad()
        F.cross_entropy(shared.lerp(local(x), alpha), y).backward()
        local_optimizer.step()
    state["local"] = local.state_dict()
    return torch.stack(losses).mean()


def evaluate(model, batches, state, alpha=0.5):
    """Score the mix with which this client predicts."""
    local = local_model(model, state)
    logits, y = map(torch.cat, zip(*((model(x).lerp(local(x), alpha), y) for x, y in batches), strict=True))
    return {"loss": F.cross_entropy(logits, y), "top_1": 100 * (logits.argmax(1) == y).float().mean()}


def local_model(model, state):
    """Return the client's local model. It is the global one until the client has trained."""
    local = copy.deepcopy(model)
    if "local" in state:
        local.load_state_dict(state["local"])
    return local
