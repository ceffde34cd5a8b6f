"""A user's file with datasets, models and metrics. It does not import kuiper."""

import random

import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, TensorDataset, default_collate


def parts():
    from sklearn.datasets import load_digits

    x, y = load_digits(return_X_y=True)
    x, y = torch.tensor(x).float() / 16, torch.tensor(y)
    return (x[:400], y[:400]), (x[1400:], y[1400:])


def digits():
    return [TensorDataset(x, y) for x, y in parts()]


def small_digits(dtype="float32", column=False):
    return [TensorDataset(x, (y < 3).to(getattr(torch, dtype)).view((-1, 1) if column else -1)) for x, y in parts()]


def small_images():
    return [TensorDataset(x.view(-1, 1, 8, 8), (y < 3).float()[:, None]) for x, y in parts()]


def flat_linear():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 1))


def mixup(samples):
    x, y = default_collate(samples)
    y, share = F.one_hot(y, 10).float(), torch.rand(())
    return share * x + (1 - share) * x.roll(1, 0), share * y + (1 - share) * y.roll(1, 0)


def mixed_digits():
    train, test = digits()
    return DataLoader(train, 32, collate_fn=mixup), DataLoader(test, 32)


def padded_texts(pad):
    tokens = torch.randint(1, 12, (96, 9), generator=torch.Generator().manual_seed(0))
    targets = tokens[:, 1:].clone()
    targets[::2, 3:] = pad
    return TensorDataset(tokens[:64, :-1], targets[:64]), TensorDataset(tokens[64:, :-1], targets[64:])


def bigram():
    return nn.Embedding(12, 12)


def masked_loss(logits, targets):
    return F.cross_entropy(logits.transpose(1, 2), targets, reduction="none")[targets != 0].mean()


def linear(outputs=10, flat=False, sigmoid=False):
    return nn.Sequential(nn.Linear(64, outputs), *[nn.Flatten(0)] * flat, *[nn.Sigmoid()] * sigmoid)


def step(model, batch):
    return F.cross_entropy(model(batch[0]), batch[1])


def macro_f1(predictions, targets, average="macro"):
    from sklearn.metrics import f1_score

    return f1_score(targets, predictions.argmax(1), average=average)


def accuracy(predictions, targets):
    return 100 * (predictions.argmax(1) == targets).double().mean()


def counts(predictions, targets):
    return {"rows": len(predictions), "threes": (targets == 3).sum()}


def per_class(predictions, targets):
    return predictions.mean(0)


def mistakes(model, batches, name="mistakes"):
    assert not model.training and len(batches) == sum(1 for _ in batches)
    return {name: sum((model(x).argmax(1) != y).sum() for x, y in batches) / len(batches.dataset)}


def careless(model, batches):
    """Changes its batches and the mode, and draws random numbers."""
    for x, _ in batches:
        x.zero_()
    model.train()
    return {"noise": random.random() + torch.rand(())}


def forgets_to_return(model, batches):
    pass
