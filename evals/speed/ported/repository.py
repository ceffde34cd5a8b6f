"""A FedAvg script in the style of widely copied repositories. `python repository.py JOB` runs it without kuiper."""

import copy
import os
import sys

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, Dataset, Subset, TensorDataset

JOBS = {
    "many": {"clients": 100, "per_round": 10, "samples": 600, "batch": 10, "rounds": 20},
    "silos": {"clients": 4, "per_round": 4, "samples": 2500, "batch": 32, "rounds": 6},
    "many_tenth": {"clients": 100, "per_round": 10, "samples": 60, "batch": 10, "rounds": 20},
    "silos_tenth": {"clients": 4, "per_round": 4, "samples": 250, "batch": 32, "rounds": 6},
    "small": {"clients": 4, "per_round": 2, "samples": 600, "batch": 32, "rounds": 2},
}
EVAL_INTERVAL = 2


class Share(Dataset):
    """The samples of one client."""

    def __init__(self, dataset, indices):
        self.dataset, self.indices = dataset, list(indices)

    def __len__(self):
        return len(self.indices)

    def __getitem__(self, index):
        return self.dataset[self.indices[index]]


class InMemory(Dataset):
    """A class of the repository's own, which kuiper can only read one sample at a time."""

    def __init__(self, images, labels):
        self.images, self.labels = images, labels

    def __len__(self):
        return len(self.labels)

    def __getitem__(self, index):
        return self.images[index], self.labels[index]


def import_torchvision():
    """Import torchvision, also if its compiled operators do not fit the installed torch."""
    try:
        import torchvision
    except RuntimeError:
        for name in ("nms", "qnms"):
            torch.library.define(f"torchvision::{name}", "(Tensor dets, Tensor scores, float iou_threshold) -> Tensor")
        for name in [name for name in sys.modules if name.startswith("torchvision")]:
            del sys.modules[name]
        import torchvision
    return torchvision


def get_data(job, kind="images", held=1.0):
    """Return the training set, the test set, and the indices of each client. Together they hold the share `held`."""
    vision, size, clients = import_torchvision(), JOBS[job]["samples"], JOBS[job]["clients"]
    transform = vision.transforms.Compose([vision.transforms.ToTensor(), vision.transforms.Normalize(0.13, 0.31)])
    sets = [vision.datasets.MNIST(os.environ["KUIPER_DATA"], train, transform) for train in (True, False)]
    if kind != "images":
        make = TensorDataset if kind == "tensors" else InMemory
        sets = [make(each.data[:, None] / 255, each.targets) for each in sets]
    shares = {client: range(client * size, (client + 1) * size) for client in range(clients)}
    return Subset(sets[0], range(round(clients * size / held))), Subset(sets[1], range(1000)), shares


def get_model(job):
    if not job.startswith("silos"):
        return nn.Sequential(nn.Flatten(), nn.Linear(784, 200), nn.ReLU(), nn.Linear(200, 10))
    first, second = ([nn.Conv2d(*channels, 5), nn.MaxPool2d(2), nn.ReLU()] for channels in ((1, 20), (20, 50)))
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(800, 10))


def train(job, model, dataset, indices):
    optimizer = torch.optim.SGD(model.parameters(), 0.02, momentum=0.5)
    for images, labels in DataLoader(Share(dataset, indices), JOBS[job]["batch"], shuffle=True):
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(images), labels).backward()
        optimizer.step()
    return model.state_dict()


@torch.no_grad()
def accuracy(model, dataset):
    correct = sum(int((model(images).argmax(1) == labels).sum()) for images, labels in DataLoader(dataset, 100))
    return correct / len(dataset)


def main(job):
    (train_set, test_set, shares), model, settings = get_data(job), get_model(job), JOBS[job]
    for step in range(1, settings["rounds"] + 1):
        chosen = np.random.choice(settings["clients"], settings["per_round"], replace=False)
        weights = [train(job, copy.deepcopy(model), train_set, shares[client]) for client in chosen]
        model.load_state_dict({name: sum(each[name] for each in weights) / len(weights) for name in weights[0]})
        if step % EVAL_INTERVAL == 0:
            print("accuracy", accuracy(model, test_set))


if __name__ == "__main__":
    main(sys.argv[1])
