"""Aggregators that take `samples` or `layers`, and a model with a convolution and BatchNorm."""

import torch
from torch import nn


def net(width=3):
    return nn.Sequential(nn.Unflatten(1, (2, 2, 2)), nn.Conv2d(2, width, 2), nn.BatchNorm2d(width), nn.Flatten(), nn.Linear(width, 3))


def sized(labels, nodes, rng):
    """Node i gets 8 (i + 1) samples."""
    return [list(range(4 * node * (node + 1), 4 * (node + 1) * (node + 2))) for node in range(nodes)]


def over_buffer(updates, f, samples):
    return samples @ updates / len(updates)


def mean(updates, f, samples, layers):
    print("samples", *map(int, samples))  # A list would lose the calls of a search, which are undone.
    return torch.cat([samples @ updates[:, layer.slice] / samples.sum() for layer in layers])


class Mean:
    def __call__(self, updates, f, *, samples):
        return samples @ updates / samples.sum()


def first_channel(updates, f, layers):
    """Change only the convolution's weights of input channel 0."""
    result = torch.zeros_like(updates[0])
    for name, shape, columns in layers:
        if name == "1.weight":
            result[columns].view(shape)[:, 0] = updates[:, columns].view(-1, *shape).mean(0)[:, 0]
    return result


def nothing(updates, f):
    return torch.zeros_like(updates[0])


def inputs_named_samples(samples, f, layers=2):
    return samples.mean(0) * layers / 2


def settings_of_those_names(updates, f, samples, layers):
    return updates.mean(0) * samples / layers


def fixed_sizes(updates, f):
    return torch.cat([part.mean(0) for part in updates.split([each.numel() for each in net().parameters()], 1)])
