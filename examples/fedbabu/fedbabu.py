"""FedBABU: Oh, Kim and Yun, "FedBABU: Toward Enhanced Representation for Federated Image Classification", ICLR 2022.

Clients train only the body, so the last linear layer keeps its random initial weights. A client is scored after it has
fine-tuned the whole model.
"""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader


def update(model, batches, optimizer):
    """Train all layers but the head."""
    trainable, losses = [each for each in model.parameters() if each.requires_grad], []
    for x, y in batches:
        logits, head, _ = forward(model, x)
        loss, of_head = F.cross_entropy(logits, y), set(head.parameters())
        optimizer.zero_grad()
        loss.backward(inputs=[each for each in trainable if each not in of_head])
        optimizer.step()
        losses.append(loss.detach())
    return torch.stack(losses).mean()


def fine_tune(model, local_data, batch_size, epochs=5, lr=0.001):
    """Train the whole model on the client's samples, by SGD with momentum."""
    device = next(model.parameters()).device
    optimizer = torch.optim.SGD(model.parameters(), lr, momentum=0.9)
    model.train()
    for _ in range(epochs):
        # BatchNorm cannot train on a single sample.
        for x, y in DataLoader(local_data, batch_size, shuffle=True, drop_last=len(local_data) % batch_size == 1):
            optimizer.zero_grad()
            F.cross_entropy(model(x.to(device)), y.to(device)).backward()
            optimizer.step()


def forward(model, x):
    """Return the logits, the last linear layer that the model has called, and that layer's input."""
    calls = []
    layers = [each for each in model.modules() if isinstance(each, nn.Linear)]
    hooks = [each.register_forward_pre_hook(lambda layer, inputs: calls.append((layer, inputs[0]))) for each in layers]
    logits = model(x)
    for hook in hooks:
        hook.remove()
    if not (calls and torch.is_tensor(logits) and logits.shape[-1] == calls[-1][0].out_features):
        raise ValueError("FedBABU needs a model that ends in a linear layer, and returns only its logits")
    return logits, *calls[-1]
