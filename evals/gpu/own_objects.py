"""A model and a server step as a user writes them. Jobs take this file to their hosts."""

from typing import Any

import torch
from torch import nn


def model(classes: int) -> nn.Module:
    """Return a CNN whose biases before BatchNorm get only rounding errors as gradients."""
    blocks = [(nn.Conv2d(before, 16, 3), nn.BatchNorm2d(16), nn.ReLU()) for before in (3, 16)]
    return nn.Sequential(*blocks[0], *blocks[1], nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(16, classes))


@torch.no_grad()
def server_update(model: nn.Module, clients: list[Any], global_model: nn.Module, state: dict[str, Any]) -> None:
    """Move the parameters along the mean of the clients' changes, with momentum."""
    for name, before in global_model.named_parameters():
        change = torch.stack([client.weights[name] for client in clients]).mean(0) - before
        state[name] = 0.5 * state.get(name, 0) + change
        model.get_parameter(name).copy_(before + state[name])
