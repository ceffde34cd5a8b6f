"""FedProto: Tan et al., "FedProto: Federated Prototype Learning across Heterogeneous Clients", AAAI 2022.

Clients keep their models, and share only the mean representation of each class. The representation is the input of the
last linear layer. The server weights clients equally.
"""

import torch
from torch import nn
from torch.nn import functional as F


def client(model, batches, optimizer, received, upload, state, label_counts, weight=1.0):
    """Pull each representation towards the global prototype of its class, and upload this client's prototypes."""
    state["classes"] = label_counts.nonzero().flatten().tolist()
    seen, losses = [], []
    for x, y in batches:
        logits, _, z = forward(model, x)
        targets = torch.stack([received.get(label, own) for label, own in zip(y.tolist(), z.detach(), strict=True)])
        loss = F.cross_entropy(logits, y) + weight * F.mse_loss(z, targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        seen.append((z.detach(), y))
        losses.append(loss.detach())
    z, y = map(torch.cat, zip(*seen, strict=True))
    upload.update({label: z[y == label].mean(0) for label in y.unique().tolist()})
    return torch.stack(losses).mean()


def server(model, clients, state, aggregate):
    """Aggregate each class over the clients that have it."""
    state.clear()
    for label in sorted({label for one in clients for label in one.upload}):
        state[label] = aggregate([one.upload[label] for one in clients if label in one.upload])


def message(model, state):
    return state


def evaluate(model, batches, received, state):
    """Classify by the nearest global prototype of the client's own classes, or by the head if there is none."""
    labels = sorted(received.keys() & state.get("classes", ()))
    correct = []
    for x, y in batches:
        logits, _, z = forward(model, x)
        predicted = logits.argmax(1)
        if labels:
            predicted = y.new_tensor(labels)[torch.cdist(z, torch.stack([received[each] for each in labels])).argmin(1)]
        correct.append(predicted == y)
    return {"top_1": 100 * torch.cat(correct).float().mean()}


def forward(model, x):
    """Return the logits, the last linear layer that the model has called, and that layer's input."""
    calls = []
    layers = [each for each in model.modules() if isinstance(each, nn.Linear)]
    hooks = [each.register_forward_pre_hook(lambda layer, inputs: calls.append((layer, inputs[0]))) for each in layers]
    logits = model(x)
    for hook in hooks:
        hook.remove()
    if not (calls and torch.is_tensor(logits) and logits.shape[-1] == calls[-1][0].out_features):
        raise ValueError("FedProto needs a model that ends in a linear layer, and returns only its logits")
    return logits, *calls[-1]
