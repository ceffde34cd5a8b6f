"""FedALA: Zhang et al., "FedALA: Adaptive Local Aggregation for Personalized Federated Learning", AAAI 2023.

A client does not overwrite its last linear layer with the global one. It learns, for each element, how far to move from
its own value to the global value. It then trains as FedAvg does, and it is scored with the same adapted model.
"""

import copy

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, Subset

MAX_EPOCHS = 100
"""A limit for the first adaptation, whose loss may never settle."""


def client(model, batches, optimizer, state, batch_size, eta=1.0, fraction=0.8):
    """Adapt the global model, and train it."""
    adapt(model, state, batches.dataset, batch_size, eta, fraction)
    losses = []
    for x, y in batches:
        logits, head, _ = forward(model, x)
        loss = F.cross_entropy(logits, y)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(loss.detach())
    of_head = set(head.parameters())
    state["head"] = {name: each.detach() for name, each in model.named_parameters() if each in of_head}
    state["buffers"] = dict(model.named_buffers())
    return torch.stack(losses).mean()


def personalize(model, state, local_data, batch_size, eta=1.0, fraction=0.8):
    """Give `model` the weights with which the client would start the next round."""
    adapt(model, copy.deepcopy(state), local_data, batch_size, eta, fraction)


def adapt(model, state, local_data, batch_size, eta, fraction):
    """Learn the global head's shares on a `fraction` of the client's samples, and give `model` the mixed head."""
    if "head" not in state:
        return
    model.load_state_dict(state["buffers"], strict=False)  # As in the authors' code, BatchNorm's statistics are local.
    own, is_first = state["head"], "shares" not in state
    gaps = {name: model.get_parameter(name).detach() - each for name, each in own.items()}
    shares = state.setdefault("shares", {name: torch.ones_like(each) for name, each in own.items()})
    probe, device = copy.deepcopy(model).train(), next(model.parameters()).device

    def mix(target):
        target.load_state_dict({name: own[name] + shares[name] * gaps[name] for name in own}, strict=False)

    count = max(int(fraction * len(local_data)), 2)
    samples = Subset(local_data, torch.randperm(len(local_data))[:count].tolist())
    loader = DataLoader(samples, batch_size, drop_last=count % batch_size == 1)  # BatchNorm needs two samples.
    losses = []
    for _ in range(MAX_EPOCHS if is_first else 1):
        for x, y in loader:
            mix(probe)
            loss = F.cross_entropy(probe(x.to(device)), y.to(device))
            gradients = torch.autograd.grad(loss, [probe.get_parameter(name) for name in own])
            for name, gradient in zip(own, gradients, strict=True):
                shares[name] = (shares[name] - eta * gradient * gaps[name]).clamp(0, 1)
        losses.append(loss.item())
        if len(losses) > 10 and torch.tensor(losses[-10:]).std(correction=0) < 0.1:
            break
    mix(model)


def forward(model, x):
    """Return the logits, the last linear layer that the model has called, and that layer's input."""
    calls = []
    layers = [each for each in model.modules() if isinstance(each, nn.Linear)]
    hooks = [each.register_forward_pre_hook(lambda layer, inputs: calls.append((layer, inputs[0]))) for each in layers]
    logits = model(x)
    for hook in hooks:
        hook.remove()
    if not (calls and torch.is_tensor(logits) and logits.shape[-1] == calls[-1][0].out_features):
        raise ValueError("FedALA needs a model that ends in a linear layer, and returns only its logits")
    return logits, *calls[-1]
