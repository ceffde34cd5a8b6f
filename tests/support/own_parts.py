"""Components in plain PyTorch that compute the same as built-in ones, and some with faults."""

import numpy as np
import torch


def multi_krum(gradients, f):
    n = len(gradients)
    scores = torch.cdist(gradients.double(), gradients.double()).square().sort(1).values[:, : n - f - 1].sum(1)
    kept = scores.argsort().argsort() < n - f
    return gradients[kept].mean(0), kept


def median(gradients, f):
    return gradients.quantile(0.5, dim=0)


def reports(gradients, f, weights):
    return gradients.mean(0), weights


def by_sender(gradients, f, nodes):
    return gradients.mean(0), nodes != 0


def clip(gradients, f, c):
    return gradients * (c / gradients.norm(dim=1, keepdim=True)).clamp(max=1)


def reverse_order(gradients, f):
    return gradients.flip(0)


def ipm(honest, count, eps):
    return (-eps * honest.mean(0)).expand(count, -1)


def negate(gradients):
    return -gradients


def flip(labels, classes):
    return classes - 1 - labels


class TopK:
    def __init__(self, ratio):
        self.ratio = ratio

    def encode(self, vector):
        indices = vector.abs().topk(round(self.ratio * len(vector))).indices
        return vector[indices], indices.int()

    def decode(self, encoded, size):
        return torch.zeros(size).index_put((encoded[1],), encoded[0])


class PerTensor:
    """Sends every tensor as it is."""

    def __init__(self, shapes):
        self.shapes = shapes

    def encode(self, vector):
        parts = vector.split([shape.numel() for shape in self.shapes])
        return [part.view(shape) for part, shape in zip(parts, self.shapes, strict=True)]

    def decode(self, encoded, size):
        return torch.cat([each.flatten() for each in encoded])


class Mixed:
    """Sends tensors whose sizes are no multiples of each other's items."""

    def encode(self, vector, generator):
        return vector[:3] > 0, vector.to(torch.bfloat16), torch.tensor(generator.random(), dtype=torch.float64)

    def decode(self, encoded, size, generator):
        assert encoded[2] == generator.random() and torch.equal(encoded[0], encoded[1][:3] > 0)
        return encoded[1]


class Threshold:
    def encode(self, vector):
        return vector[vector.abs() > 0.5]

    def decode(self, encoded, size):
        return torch.zeros(size)


class Shortened:
    def encode(self, vector):
        return vector[1:]

    def decode(self, encoded, size):
        return encoded


class Tripled:
    def encode(self, vector):
        return vector

    def decode(self, encoded, size):
        return 3 * encoded


def in_turn(available, count, step):
    return np.roll(available, -step)[:count].tolist()


def untried_then_useful(available, count, utility):
    return torch.from_numpy(available[np.argsort(-np.nan_to_num(utility[available], nan=np.inf), kind="stable")[:count]])


def twice_the_first(available, count):
    return [available[0]] * count


def growing(labels, nodes, rng, offset=0):
    labels.sort()
    return [torch.arange(10 * node, 10 * node + 4 + node) + offset for node in range(nodes)]


def one_shard(labels, nodes, rng):
    return [np.arange(len(labels))]


def near_model(gradients, f, model):
    return gradients[(gradients - model).norm(dim=1).argmin()]


def of_model(model):
    return torch.optim.SGD(model.parameters(), lr=1)


def reject_first(model, clients):
    return {"rejected": [clients[0].id]}
