"""FedRoD: Chen and Chao, "On Bridging Generic and Personalized Federated Learning for Image Classification", ICLR 2022.

The shared model trains with the balanced softmax, which makes up for a client's class counts. Each client also trains a
personal head, whose logits it adds to those of the last linear layer. This is the paper's linear variant, without a
hypernetwork. A personal head starts at zero.
"""

import torch
from torch import nn
from torch.nn import functional as F


def client(model, batches, optimizer, label_counts, state, gamma=1.0):
    """Train the shared model, and the personal head on its outputs, with an optimizer of the same kind."""
    offsets = gamma * label_counts.float().clamp(min=1e-8).log()  # The clamp keeps a missing class's offset finite.
    personal, losses = {}, []
    for x, y in batches:
        logits, head, z = forward(model, x)
        loss = F.cross_entropy(logits + offsets, y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(loss.detach())

        if not personal:
            personal = personal_head(model, head, state)
            personal_optimizer = type(optimizer)([optimizer.param_groups[0] | {"params": list(personal.values())}])
        personal_optimizer.zero_grad()
        F.cross_entropy(logits.detach() + F.linear(z.detach(), *personal.values()), y).backward()
        personal_optimizer.step()
    state.update({name: each.detach() for name, each in personal.items()})
    return torch.stack(losses).mean()


@torch.no_grad()
def personalize(model, state):
    """Add the personal head to the shared one, which adds their logits."""
    for name, personal in state.items():
        model.get_parameter(name).add_(personal)


def personal_head(model, head, state):
    """Return the weight and the bias of the personal head, by the names of the shared ones."""
    shared = {name: each for name, each in model.named_parameters() if each is head.weight or each is head.bias}
    return {name: nn.Parameter(state.get(name, torch.zeros_like(each))) for name, each in shared.items()}


def forward(model, x):
    """Return the logits, the last linear layer that the model has called, and that layer's input."""
    calls = []
    layers = [each for each in model.modules() if isinstance(each, nn.Linear)]
    hooks = [each.register_forward_pre_hook(lambda layer, inputs: calls.append((layer, inputs[0]))) for each in layers]
    logits = model(x)
    for hook in hooks:
        hook.remove()
    if not (calls and torch.is_tensor(logits) and logits.shape[-1] == calls[-1][0].out_features):
        raise ValueError("FedRoD needs a model that ends in a linear layer, and returns only its logits")
    return logits, *calls[-1]
