"""Twins: the user's code that only repeats a built-in behaviour. Those that other tests share are in own.py."""

import math

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import Subset

from kuiper import random
from kuiper.algorithms.federated import FedAvg
from kuiper.data.partition import dirichlet
from kuiper.devices.availability import diurnal
from kuiper.devices.profiles import lognormal
from kuiper.optim.local_dp import Gaussian
from kuiper.optim.worker_momentum import Damped
from kuiper.selection.random import Random
from kuiper.tasks.classification import Classification
from kuiper.topology import Exchange
from tests.combinations import own

CLIENTS, ROUNDS = 6, 4
DATA = {"synthetic": {"samples": 240, "test_samples": 64, "features": 6, "classes": 3}}


def model():
    return nn.Sequential(nn.Flatten(), nn.Linear(6, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 3))


def ipm_on_models(honest, count, model):
    return (0.5 * (model.double() - (model.double() + honest).mean(0))).expand(count, -1)


def flipping_update(model, batches, optimizer, byzantine):
    return local_update(model, [(x, 2 - y if byzantine else y) for x, y in batches], optimizer)


def patch(images):
    images[:, :, :2, :3] = 2
    return images


def dataset(seed):
    data = own.dataset(seed, DATA, "classes")
    return data["train"], data["test"]


def partition(labels, nodes, rng):
    return dirichlet(labels, nodes, rng, alpha=0.5, min_samples=8)


def client_dataset(client, seed):
    train, _ = dataset(seed)
    return Subset(train, partition(train.tensors[1].numpy(), CLIENTS, random.numpy_generator(seed, "partition"))[client].tolist())


def cosine(step, steps):
    return (1 + math.cos(math.pi * step / steps)) / 2


def train_step(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1])


def predicting_step(model, batch):
    """Predict in eval mode first, as pseudo-labelling does."""
    was_training = model.training
    with torch.no_grad():
        model.eval()(batch[0])
    return train_step(model.train(was_training), batch)


def local_update(model, batches, optimizer, epochs=1):
    for _ in range(epochs):
        for batch in batches:
            optimizer.zero_grad()
            train_step(model, batch).backward()
            optimizer.step()


def fedprox(model, batches, optimizer, global_model, mu):
    for batch in batches:
        distance = sum((one - other).square().sum() for one, other in zip(model.parameters(), global_model.parameters()))
        optimizer.zero_grad()
        (train_step(model, batch) + mu / 2 * distance).backward()
        optimizer.step()


def server_message(model):
    return {}


def sending_message(model, send):
    send.update(model.state_dict())


def server_select(available, step):
    return Random().select(step, 2, available, 1)


def peer_update(model, neighbours):
    for name, tensor in model.state_dict().items():
        if tensor.is_floating_point():
            tensor += sum(each.mixing_weight * (each.weights[name] - tensor) for each in neighbours)


def mean(updates, f):
    return updates.mean(0)


def weighted_mean(updates, f, samples):
    return samples @ updates / samples.sum()


def unchanged(updates, f):
    return updates


class Bfloat16:
    def encode(self, vector):
        return vector.bfloat16()

    def decode(self, encoded, size):
        return encoded.float()


def round_robin(available, count, step, seconds):
    """Like the built-in one, it asks for feedback, which adds 8 bytes to each update."""
    return np.roll(available, -(step - 1) * count)[:count]


def ring(nodes):
    return Exchange.between_pairs(np.arange(nodes), np.roll(np.arange(nodes), -1))


def devices(nodes, seed, **parameters):
    return lognormal(nodes, seed, **parameters)


def availability(nodes, seed, **parameters):
    return diurnal(nodes, seed, **parameters)


class Algorithm(FedAvg):
    def weights(self, step, updates):
        return updates.columns["samples"]


class Task(Classification):
    def losses(self, outputs, targets):
        return F.cross_entropy(outputs, targets, reduction="none")


class LocalPrivacy(Gaussian):
    pass


class Momentum(Damped):
    pass
