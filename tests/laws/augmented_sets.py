"""Ways of giving a training set a random transform. A sample is (id, mark), and only test samples have the mark 1."""

import numpy as np
import torch
from torch import nn
from torch.utils.data import ConcatDataset, DataLoader, Dataset, Subset, TensorDataset, default_collate
from torchvision import transforms as T
from torchvision.datasets import VisionDataset

CLIENTS, SIZE, TEST_IDS = 2, 16, 100
SEEN = []
"""The inputs that `evaluate` has got, from its batches and from their dataset."""


def augmented(x):
    return x + torch.tensor([0, 2 + torch.rand(()).item()])


def shifted(x):
    return x + torch.tensor([0, 2.0])


def plain(x):
    return x + torch.tensor([0, 1.0])


def raw(first, count=CLIENTS * SIZE, mark=0):
    return TensorDataset(torch.tensor([[first + index, mark] for index in range(count)]).float(), torch.arange(count) % 2)


class Wrapper(Dataset):
    def __init__(self, base, transform=None):
        self.base, self.transform = base, transform

    def __len__(self):
        return len(self.base)

    def __getitem__(self, index):
        x, y = self.base[index]
        return self.transform(x) if self.transform else x, y


class Other(Wrapper):
    pass


class Delegating(Wrapper):
    def __getattr__(self, name):
        return getattr(self.base, name)


class Vision(VisionDataset):
    def __init__(self, base, transform=None):
        super().__init__(transform=transform)
        self.data, self.targets = base.tensors

    def __len__(self):
        return len(self.data)

    def __getitem__(self, index):
        return self.transform(self.data[index]) if self.transform else self.data[index], int(self.targets[index])


class Renamed(Dataset):
    def __init__(self, base, transform):
        self.base, self.steps = base, T.Compose([transform])

    def __len__(self):
        return len(self.base)

    def __getitem__(self, index):
        return self.steps(self.base[index][0]), self.base[index][1]


class Closing(Wrapper):
    """Its copies share a file, which the first one to be deleted closes."""

    def __init__(self, base, transform):
        super().__init__(base, transform)
        self.file = ["open"]

    def __getitem__(self, index):
        assert self.file
        return super().__getitem__(index)

    def __del__(self):
        self.file.clear()


class Flagged(Wrapper):
    """It augments by itself, where no transform can be replaced."""

    def __init__(self, base, is_training, rng=None):
        super().__init__(base)
        self.is_training, self.rng = is_training, rng

    def __getitem__(self, index):
        x, y = self.base[index]
        return (x + self.rng.random() if self.rng else augmented(x)) if self.is_training else plain(x), y


def everything(dataset):
    return Subset(dataset, range(len(dataset)))


def halves(dataset):
    return [Subset(dataset, part.tolist()) for part in np.array_split(np.arange(len(dataset)), CLIENTS)]


def collating(transform):
    return lambda samples: default_collate([(transform(x), y) for x, y in samples])


WAYS = {
    "vision": Vision,
    "subset": lambda base, transform: everything(Vision(base, transform)),
    "concat": lambda base, transform: ConcatDataset(halves(Vision(base, transform))),
    "outside": lambda base, transform: Wrapper(everything(Vision(base)), transform),
    "inside": lambda base, transform: Wrapper(Vision(base, transform)),
    "other": Other,
    "delegating": Delegating,
    "renamed": Renamed,
    "closing": Closing,
}


def data(train="vision", test="vision", first=0, transform="augmented"):
    return WAYS[train](raw(first), globals()[transform]), WAYS[test](raw(TEST_IDS), plain)


def client_data(client, **arguments):
    return data(first=client * CLIENTS * SIZE, **arguments)


def special(form):
    train, test = data()
    return {
        "lists": (halves(train), halves(test)),
        "common_test": (halves(train), test),
        "groups": (train, halves(test), [part.indices for part in halves(train)]),
        "loaders": (DataLoader(raw(0), collate_fn=collating(augmented)), DataLoader(raw(TEST_IDS), collate_fn=collating(plain))),
        "added_wrapper": (Wrapper(Vision(raw(0), plain), augmented), test),
        "bare_test": (Wrapper(raw(0, mark=1), augmented), raw(TEST_IDS, mark=1)),
        "domains": ([Vision(raw(0, mark=1)), Vision(raw(50, mark=-1), shifted)], test),
        "flag": (Flagged(raw(0), True), Flagged(raw(TEST_IDS), False)),
        "own_generator": (Flagged(raw(0), True, np.random.default_rng(0)), Flagged(raw(TEST_IDS), False)),
        "random_test": (train, Vision(raw(TEST_IDS), augmented)),
        "unlike_tests": (train, ConcatDataset([test, Vision(raw(TEST_IDS), shifted)])),
    }[form]


def only_training(client):
    return data()[0]


class Net(nn.Linear):
    def __init__(self):
        super().__init__(2, 2)


def evaluate(model, batches):
    SEEN.extend(x for inputs, _ in batches for x in inputs.tolist())
    if len(batches.dataset) > 1 + len(batches):
        SEEN.append(batches.dataset[0][0].tolist())
    return {"top_1": 0.0}
