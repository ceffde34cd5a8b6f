"""MOON: Li, He and Song, "Model-Contrastive Federated Learning", CVPR 2021.

A client pulls its representation of each sample towards that of the global model, and pushes it away from that of its
own model of the last round in which it trained. The representation is the input of the last linear layer. For the
paper's projection head, give the model two more linear layers before that one.
"""

import copy

import torch
from torch import nn
from torch.nn import functional as F


def update(model, batches, optimizer, global_model, state, mu=1.0, temperature=0.5):
    """Train on the cross entropy plus `mu` times the model-contrastive loss."""
    # In a client's first round both models are the global one, so the contrastive loss has no gradient.
    previous = copy.deepcopy(global_model)
    if "previous" in state:
        previous.load_state_dict(state["previous"])
    losses = []
    for x, y in batches:
        logits, _, z = forward(model, x)
        others = [forward(other, x)[2] for other in (global_model, previous)]
        similarities = torch.stack([F.cosine_similarity(z, other) for other in others], dim=1)
        contrastive = -F.log_softmax(similarities / temperature, dim=1)[:, 0].mean()
        loss = F.cross_entropy(logits, y) + mu * contrastive
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(torch.stack([loss, contrastive]).detach())
    state["previous"] = model.state_dict()
    loss, contrastive = torch.stack(losses).mean(0)
    return {"loss": loss, "contrastive": contrastive}


def forward(model, x):
    """Return the logits, the last linear layer that the model has called, and that layer's input."""
    calls = []
    layers = [each for each in model.modules() if isinstance(each, nn.Linear)]
    hooks = [each.register_forward_pre_hook(lambda layer, inputs: calls.append((layer, inputs[0]))) for each in layers]
    logits = model(x)
    for hook in hooks:
        hook.remove()
    if not (calls and torch.is_tensor(logits) and logits.shape[-1] == calls[-1][0].out_features):
        raise ValueError("MOON needs a model that ends in a linear layer, and returns only its logits")
    return logits, *calls[-1]
