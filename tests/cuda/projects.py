"""Ordinary code for a GPU. No kuiper here."""

import copy

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import Dataset, TensorDataset

from tests.cuda.clients import device, train


def images():
    generator = torch.Generator().manual_seed(0)
    x, y = torch.randn(84, 3, 32, 32, generator=generator), torch.arange(84) % 10
    return TensorDataset(x[:64], y[:64]), TensorDataset(x[64:], y[64:])


class Resident(Dataset):
    def __init__(self, x, y):
        self.data, self.targets = x.to(device()), y.to(device())

    def __len__(self):
        return len(self.targets)

    def __getitem__(self, index):
        return self.data[index], self.targets[index]


def resident():
    return tuple(Resident(*each.tensors) for each in images())


def linear():
    return nn.Sequential(nn.Flatten(), nn.Linear(3072, 10))


class Flattening(nn.Module):
    def __init__(self):
        super().__init__()
        self.lstm, self.head = nn.LSTM(8, 16, batch_first=True), nn.Linear(16, 10)

    def forward(self, x):
        self.lstm.flatten_parameters()
        return self.head(self.lstm(x[:, 0])[0][:, -1])


class Attending(nn.Module):
    def __init__(self):
        super().__init__()
        self.embed, self.head = nn.Linear(8, 32), nn.Linear(32, 10)
        self.layer = nn.TransformerEncoderLayer(32, 2, 32, dropout=0.0, batch_first=True)

    def forward(self, x):
        return self.head(self.layer(self.embed(x[:, 0])).mean(1))


class Centring(nn.Linear):
    """Moves its input and a plain attribute."""

    def __init__(self):
        super().__init__(64, 10)
        self.mean = torch.tensor([0.3]).to(device())

    def forward(self, x):
        return super().forward(x.to(device()).flatten(1) - self.mean)


def parking(model, batches, optimizer):
    loss = train(model.to(device()), batches, optimizer)
    model.cpu()
    torch.cuda.empty_cache()
    return loss


def adaptive_pooling():
    return nn.Sequential(nn.Conv2d(1, 8, 3), nn.AdaptiveAvgPool2d(4), nn.Flatten(), nn.Linear(128, 10))


def through_numpy(rows):
    return torch.from_numpy(rows.cpu().numpy().copy())


def mean_on_the_cpu(updates, f):
    return through_numpy(updates).mean(0)


def halves_on_the_cpu(updates, f):
    return through_numpy(updates) / 2


def attack_on_the_cpu(honest, count):
    return -through_numpy(honest).mean(0).expand(count, -1)


def labels_on_the_cpu(labels, classes):
    return (through_numpy(labels) + 1) % classes


def loss_on_the_cpu(model, batch):
    return F.cross_entropy(model(batch[0]).cpu(), batch[1].cpu())


def server_on_the_cpu(model, clients):
    states = [each.weights for each in clients]
    model.load_state_dict({name: sum(each[name].cpu() for each in states) / len(states) for name in states[0]})


def with_a_copy(model, batches, optimizer):
    received = copy.deepcopy(model)
    return train(model, batches, optimizer, lambda x, scores: 0.01 * F.mse_loss(scores, received(x)))


def allocated(predictions, targets):
    return float(torch.cuda.memory_allocated())


def bad_label(model, batch, step):
    return F.cross_entropy(model(batch[0]), batch[1] + 10 * (step == 4 and model.training))
