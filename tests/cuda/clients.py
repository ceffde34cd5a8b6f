"""Code that behaves differently on a GPU, as users write it. No kuiper here."""

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, Subset


def device():
    return "cuda" if torch.cuda.is_available() else "cpu"


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 16), nn.ReLU(), nn.Linear(16, 10))


def convolutions():
    return nn.Sequential(nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.Flatten(), nn.Linear(144, 10))


def train(model, batches, optimizer, penalty=lambda x, scores: 0):
    for x, y in batches:
        optimizer.zero_grad()
        scores = model(x)
        (loss := F.cross_entropy(scores, y) + penalty(x, scores)).backward()
        optimizer.step()
    return loss


class LateTeacher:
    """Distils from a moving average of the model, which it writes through `.data` from the second round on."""

    def __init__(self):
        self.teacher = net().to(device()).requires_grad_(False)

    def __call__(self, model, batches, optimizer, step):
        loss = train(model, batches, optimizer, lambda x, scores: (step > 1) * F.mse_loss(scores, self.teacher(x)))
        if step > 1:
            for slow, fast in zip(self.teacher.parameters(), model.parameters()):
                slow.data.lerp_(fast.data, 0.2)
        return loss


class Parked:
    """Has a personal model that is on the GPU only while it trains. Its first layer changes only on odd nodes."""

    def __init__(self):
        self.personal = convolutions()
        self.optimizer = torch.optim.SGD(self.personal[1:].parameters(), 0.05, momentum=0.9)

    def __call__(self, model, batches, optimizer, node):
        self.personal.to(device()).zero_grad()
        train(self.personal, batches, self.optimizer)
        if node % 2:
            torch.optim.SGD(self.personal[0].parameters(), 0.05).step()
        loss = train(model, batches, optimizer, lambda x, scores: F.mse_loss(scores, self.personal(x).detach()))
        self.personal.cpu()
        return loss


class Dropping(nn.Linear):
    """Drops the same inputs of every sample, so that the order within a batch does not matter."""

    def __init__(self):
        super().__init__(4, 3)

    def forward(self, x):
        return super().forward(x * F.dropout(x.new_ones(4), 0.3, self.training))


def with_numpy(model, batches, optimizer):
    return on_any_device(model, ((x, torch.from_numpy(y.numpy())) for x, y in batches), optimizer)


def on_any_device(model, batches, optimizer):
    return train(model, ((x.to(device()), y.to(device())) for x, y in batches), optimizer)


def with_own_loader(model, batches, optimizer, local_data, **options):
    assert len(batches.dataset) == len(local_data)
    return on_any_device(model, DataLoader(Subset(local_data, range(16)), 8, shuffle=True, **options), optimizer)


def score(model, batches, habit):
    options = {"workers": {"num_workers": 1}, "pinning": {"pin_memory": torch.cuda.is_available()}}
    hits = 0
    for x, y in DataLoader(batches.dataset, 100, **options[habit]) if habit in options else batches:
        prediction = model(x.to(device())).argmax(1).cpu()
        y = y.cpu() if habit == "none" else y
        hits += (prediction.numpy() == y.numpy() if habit == "numpy" else prediction == y).sum().item()
    return {"hits": hits}


class Greedy(nn.Sequential):
    """Asks for more memory than a card has, in one mode and from some batch size on."""

    def __init__(self, training, size):
        super().__init__(*net())
        self.limit = training, size

    def forward(self, x):
        if self.training == self.limit[0] and len(x) >= self.limit[1]:
            x.new_empty(2**40)
        return super().forward(x)


def greedy_mean(updates, f):
    if updates.shape[1] == 1210:  # Smaller ones are trials.
        updates.new_empty(2**40)
    return updates.mean(0)
