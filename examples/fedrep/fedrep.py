"""FedRep: Collins et al., "Exploiting Shared Representations for Personalized Federated Learning", ICML 2021.

A client first fits its own head to the shared body, and then trains the body under that head. The head is the last
linear layer. The spec's `fedper` keeps it on its client, and averages the bodies.
"""

import torch
from torch import nn
from torch.nn import functional as F


def update(model, batches, optimizer, head_passes=10):
    """Train the head for `head_passes` passes over the batches, and then the body for one. Return the body's loss."""
    for _ in range(head_passes):
        train(model, batches, optimizer, trains_head=True)
    return train(model, batches, optimizer, trains_head=False)


def train(model, batches, optimizer, trains_head):
    """Make one pass in which only the head, or only the body, gets gradients. Return the mean loss."""
    trainable, losses = [each for each in model.parameters() if each.requires_grad], []
    for x, y in batches:
        logits, head, _ = forward(model, x)
        loss, of_head = F.cross_entropy(logits, y), set(head.parameters())
        optimizer.zero_grad()
        loss.backward(inputs=[each for each in trainable if (each in of_head) == trains_head])
        optimizer.step()
        losses.append(loss.detach())
    return torch.stack(losses).mean()


def forward(model, x):
    """Return the logits, the last linear layer that the model has called, and that layer's input."""
    calls = []
    layers = [each for each in model.modules() if isinstance(each, nn.Linear)]
    hooks = [each.register_forward_pre_hook(lambda layer, inputs: calls.append((layer, inputs[0]))) for each in layers]
    logits = model(x)
    for hook in hooks:
        hook.remove()
    if not (calls and torch.is_tensor(logits) and logits.shape[-1] == calls[-1][0].out_features):
        raise ValueError("FedRep needs a model that ends in a linear layer, and returns only its logits")
    return logits, *calls[-1]
