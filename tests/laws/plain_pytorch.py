"""Models, data, losses and optimizers as people write them. This file does not import kuiper."""

import os
import random

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

CLASSES = 4


def data(kind="images"):
    draws = torch.Generator().manual_seed(0)
    x, y = torch.randn(120, 2, 6, 6, generator=draws), torch.arange(120) % CLASSES
    x += y.view(-1, 1, 1, 1) / 4
    tokens = torch.randint(0, 50, (120, 5), generator=draws)
    whole = {
        "images": TensorDataset(x, y),
        "tokens": TensorDataset(tokens, y),
        "pairs": [((a, b), c) for a, b, c in zip(x, tokens, y)],
        "dicts": [({"image": a, "words": b}, c) for a, b, c in zip(x, tokens, y)],
        "masks": TensorDataset(x, (x[:, 0] > 0).long()),
        "numbers": TensorDataset(x, x.mean((1, 2, 3))),
        "itself": TensorDataset(x, x),
    }[kind]
    return torch.utils.data.Subset(whole, range(96)), torch.utils.data.Subset(whole, range(96, 120))


def mlp(outputs=CLASSES):
    return nn.Sequential(nn.Flatten(), nn.Linear(72, 8), nn.ReLU(), nn.Linear(8, outputs))


def hooked():
    model = mlp()
    model[1].register_forward_hook(lambda layer, inputs, output: 2 * output)
    return model


def masked_gradient():
    model = mlp()
    model[1].weight.register_hook(lambda gradient: gradient.tril())
    return model


def lazy():
    return nn.Sequential(nn.LazyConv2d(3, 3), nn.Flatten(), nn.LazyLinear(CLASSES))


def fully_convolutional():
    return nn.Sequential(nn.Conv2d(2, 4, 3), nn.GroupNorm(2, 4), nn.ConvTranspose2d(4, 2, 3))


class ConvNet(nn.Module):
    def __init__(self, classes=CLASSES, dropout=0.0):
        super().__init__()
        self.features = nn.Sequential(nn.Conv2d(2, 4, 3, bias=False), nn.BatchNorm2d(4), nn.Tanh(), nn.Conv2d(4, 3, 3), nn.Dropout(dropout))
        self.head = nn.Linear(12, classes)

    def forward(self, x):
        x = self.features(x)
        return self.head(x.view(x.size(0), -1))


def frozen_backbone():
    model = ConvNet()
    model.features.requires_grad_(False)
    return model


def frozen_by_process():
    torch.manual_seed(os.getpid())
    return frozen_backbone()


def layers_in_eval():
    model = ConvNet(dropout=0.5)
    model.features.eval()[1].running_var.fill_(4)
    return model


class OverridesTrain(ConvNet):
    def train(self, mode=True):
        super().train(mode)
        self.features[1].eval().requires_grad_(False)
        return self


def spectral_norm():
    model = ConvNet()
    nn.utils.parametrizations.spectral_norm(model.features[3])
    nn.utils.spectral_norm(model.head)
    return model


def instance_norm():
    model = ConvNet()
    model.features[1] = nn.InstanceNorm2d(4, affine=True, track_running_stats=True)
    return model


class Base(nn.Module):
    def __init__(self):
        super().__init__()
        self.body, self.head = nn.Linear(72, 8), nn.Linear(8, CLASSES)

    def middle(self, hidden):
        return hidden

    def forward(self, x):
        return self.head(self.middle(self.body(x.flatten(1)).tanh()))


class Unused(Base):
    def __init__(self):
        super().__init__()
        self.spare = nn.Linear(8, 8)


class Routed(Unused):
    def middle(self, hidden):
        return self.spare(hidden) if hidden[0, 0] > 0 else hidden


class LayerDrop(Unused):
    def middle(self, hidden):
        return hidden if self.training and random.random() + np.random.rand() < 1 else self.spare(hidden)


class Adapter(Unused):
    """The gradient of `down` is zero at first, which differs from having none."""

    def __init__(self):
        super().__init__()
        self.down, self.up = nn.Parameter(torch.randn(8, 2)), nn.Parameter(torch.zeros(2, 8))
        self.scale = nn.Parameter(torch.tensor(1.0))

    def middle(self, hidden):
        return self.scale * hidden + hidden @ self.down @ self.up


class Centred(Base):
    def __init__(self):
        super().__init__()
        self.register_buffer("centre", torch.zeros(8))
        self.register_buffer("count", torch.tensor(0))
        self.register_buffer("mask", torch.arange(8) < 7)

    def middle(self, hidden):
        if self.training:
            self.count += 1
            self.centre = self.centre + (hidden.detach().mean(0) - self.centre) / self.count
        return (hidden - self.centre) * self.mask


class Periodic(Centred):
    def middle(self, hidden):
        if self.training:
            self.count += 1
            if self.count % 3 == 0:
                self.centre.data.copy_(hidden.mean(0))
        return hidden - self.centre


class Teacher(Unused):
    def __init__(self):
        super().__init__()
        self.teacher = nn.Linear(8, 8).requires_grad_(False)
        self.teacher.load_state_dict(self.spare.state_dict())

    def middle(self, hidden):
        if self.training:
            for slow, fast in zip(self.teacher.parameters(), self.spare.parameters()):
                slow.data = 0.5 * slow.data + 0.5 * fast.data
        return self.spare(hidden) + self.teacher(hidden)


class Everything(Centred):
    def __init__(self):
        super().__init__()
        self.body.requires_grad_(False)
        self.spare, self.expert, self.norm = nn.Linear(8, 8), nn.Linear(8, 8), nn.BatchNorm1d(8)

    def middle(self, hidden):
        hidden = F.dropout(super().middle(self.norm(hidden) + 1), 0.1, self.training)
        return self.expert(hidden) if random.random() < 0.4 else hidden


class ReturnsTuple(Base):
    def forward(self, x):
        self.features = self.body(x.flatten(1))
        return self.head(self.features), self.features.square().mean()


class ReturnsDict(Base):
    def forward(self, x):
        return {"inputs": x, "logits": super().forward(x)}


class ChangesInput(Base):
    def forward(self, x):
        x -= 1
        return super().forward(x)


class Double(Base):
    def __init__(self):
        super().__init__()
        self.double()

    def forward(self, x):
        return super().forward(x.double())


class TwoInputs(Base):
    def __init__(self):
        super().__init__()
        self.words = nn.Embedding(50, 8)

    def forward(self, image, words):
        return self.head(self.body(image.flatten(1)) * self.words(words).mean(1))


class Recurrent(nn.Module):
    def __init__(self, sparse=False):
        super().__init__()
        self.words, self.lstm, self.head = nn.Embedding(50, 6, sparse=sparse), nn.LSTM(6, 6, batch_first=True), nn.Linear(6, CLASSES)

    def forward(self, x):
        self.lstm.flatten_parameters()
        return self.head(self.lstm(self.words(x))[0][:, -1])


class TiedTransformer(nn.Module):
    def __init__(self):
        super().__init__()
        self.words, self.head = nn.Embedding(50, 8), nn.Linear(8, 50)
        self.layer = nn.TransformerEncoderLayer(8, 2, 16, dropout=0.0, batch_first=True)
        self.head.weight = self.words.weight
        self.register_buffer("mask", nn.Transformer.generate_square_subsequent_mask(5))

    def forward(self, x):
        return self.head(self.layer(self.words(x), self.mask)[:, -1])


class ClampsWeight(Base):
    def middle(self, hidden):
        self.head.weight.data.clamp_(-10, 10)
        return hidden


class HiddenState(Base):
    total = 0.0

    def middle(self, hidden):
        self.total = self.total + hidden.detach().mean(0)
        return hidden + self.total


class Complex(Base):
    def __init__(self):
        super().__init__()
        self.phase = nn.Parameter(torch.ones(8, dtype=torch.complex64))


class Grows(Centred):
    def middle(self, hidden):
        self.centre = torch.cat([self.centre, hidden.detach()[0]])
        return hidden


def with_penalty(outputs, targets, strength=0.1):
    logits, penalty = outputs
    return F.cross_entropy(logits, targets) + strength * penalty


class SignSGD(torch.optim.Optimizer):
    def __init__(self, params, lr):
        super().__init__(params, {"lr": lr})

    @torch.no_grad()
    def step(self):
        for group in self.param_groups:
            for p in group["params"]:
                if p.grad is not None:
                    self.state[p]["steps"] = self.state[p].get("steps", 0) + 1
                    p.view(-1).sub_(p.grad.sign_().view(-1), alpha=group["lr"] / self.state[p]["steps"])
