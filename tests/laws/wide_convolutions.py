"""A large model whose weights bypass the flat vector, and functions that change them in several ways."""

import torch
from torch import nn


def net():
    """The layers are small, suit the kernels, have an odd width, are 1 x 1, and suit the kernels twice more."""
    shapes = [(3, 80, 3), (80, 75, 3), (75, 64, 3), (64, 288, 1), (288, 288, (3, 2)), (288, 288, (3, 2))]
    layers = [nn.Conv2d(*shape, padding=1) for shape in shapes]
    module = nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(288, 2))
    generator = torch.Generator().manual_seed(0)
    for each in module.parameters():
        each.detach().uniform_(-0.05, 0.05, generator=generator)
    return module


def client_data(client):
    return [torch.utils.data.TensorDataset(torch.ones(n, 3, 2, 2), torch.arange(n) % 2) for n in (3 + client, 2)]


class Update:
    def __init__(self, way):
        self.way, self.own = way, torch.zeros(75, 80, 3, 3)

    @torch.no_grad()
    def __call__(self, model, batches, node, state):
        for name, each in model.named_parameters():
            each.mul_(0.9 - node / 10).add_(state.get(name, each).flip(-1) / 8)
        state.update(model.state_dict())
        if self.way == "assigns":
            model[4].weight.data, model[5].weight.data = model[5].weight.data, model[4].weight.data
            model[1].weight.data = self.own.add_(model[1].weight)
        if self.way == "channels_last":
            model[4].to(memory_format=torch.channels_last)


def last_client(model, clients):
    model.load_state_dict(clients[-1].weights)
