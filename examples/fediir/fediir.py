"""FedIIR: Guo et al., "Out-of-Distribution Generalization of Federated Learning via Implicit Invariant Relationships",
ICML 2023.

A round has two exchanges. First the clients report the gradient of the last linear layer at the global model. Then they
train with a penalty on the distance of that gradient from the server's moving average.
"""

import torch
from torch import nn
from torch.nn import functional as F


def client(model, batches, optimizer, exchange, received, upload, penalty=0.01):
    if exchange == 1:
        upload["sum"] = sum(loss_and_head_gradient(model, x, y)[1] for x, y in batches)
        upload["batches"] = len(batches)
        return None
    losses = []
    for x, y in batches:
        loss, gradient = loss_and_head_gradient(model, x, y, create_graph=True)
        optimizer.zero_grad()
        (loss + penalty * (gradient - received["gradient"]).square().sum()).backward()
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


def loss_and_head_gradient(model, x, y, create_graph=False):
    logits, head, _ = forward(model, x)
    loss = F.cross_entropy(logits, y)
    parts = torch.autograd.grad(loss, list(head.parameters()), create_graph=create_graph)
    return loss, torch.cat([part.flatten() for part in parts])


def forward(model, x):
    """Return the logits, the last linear layer that the model has called, and that layer's input."""
    calls = []
    layers = [each for each in model.modules() if isinstance(each, nn.Linear)]
    hooks = [each.register_forward_pre_hook(lambda layer, inputs: calls.append((layer, inputs[0]))) for each in layers]
    logits = model(x)
    for hook in hooks:
        hook.remove()
    if not (calls and torch.is_tensor(logits) and logits.shape[-1] == calls[-1][0].out_features):
        raise ValueError("FedIIR needs a model that ends in a linear layer, and returns only its logits")
    return logits, *calls[-1]
