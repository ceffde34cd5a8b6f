"""Networks, torchvision Datasets and a training step, as a user would write them."""

import io
import os
from pathlib import Path

import numpy as np
from PIL import Image
from torch import Tensor, nn
from torch.nn import functional
from torchvision import datasets, transforms

DATA = Path(os.environ.get("KUIPER_DATA", "~/.cache/kuiper/data")).expanduser()
JPEG = DATA / "CIFAR10" / "cifar10_jpeg.npz"


class Mlp(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.fc1, self.fc2, self.fc3 = nn.Linear(784, 200), nn.Linear(200, 200), nn.Linear(200, 10)

    def forward(self, x: Tensor) -> Tensor:
        return self.fc3(functional.relu(self.fc2(functional.relu(self.fc1(x.view(-1, 784))))))


class Cnn(nn.Module):
    def __init__(self, channels: int = 1, flat: int = 800) -> None:
        super().__init__()
        self.conv1, self.conv2 = nn.Conv2d(channels, 20, 5), nn.Conv2d(20, 50, 5)
        self.fc1, self.fc2 = nn.Linear(flat, 128), nn.Linear(128, 10)

    def forward(self, x: Tensor) -> Tensor:
        x = functional.max_pool2d(functional.relu(self.conv1(x)), 2)
        x = functional.max_pool2d(functional.relu(self.conv2(x)), 2)
        return self.fc2(functional.relu(self.fc1(x.view(len(x), -1))))


def cifar_cnn() -> Cnn:
    return Cnn(3, 1250)


def step(model: nn.Module, batch: tuple[Tensor, Tensor]) -> Tensor:
    return functional.cross_entropy(model(batch[0]), batch[1])


def mnist() -> tuple[datasets.MNIST, datasets.MNIST]:
    """Return 6,000 training and 1,000 test images."""
    transform = transforms.Compose([transforms.ToTensor(), transforms.Normalize(0.1307, 0.3081)])
    train, test = datasets.MNIST(DATA, True, transform), datasets.MNIST(DATA, False, transform)
    for part, count in ((train, 6000), (test, 1000)):
        part.data, part.targets = part.data[:count], part.targets[:count]
    return train, test


class Cifar(datasets.CIFAR10):
    """The first images of CIFAR-10, from the published files or from their re-encoding that kuiper also reads."""

    def __init__(self, split: str, count: int, *augmentations: nn.Module) -> None:
        if JPEG.exists():
            file = np.load(JPEG)
            jpeg, at, self.targets = file[f"{split}_jpeg"], file[f"{split}_offset"], file[f"{split}_label"].tolist()
            self.data = np.stack([Image.open(io.BytesIO(jpeg[at[i] : at[i + 1]])) for i in range(count)])
        else:
            super().__init__(DATA, split == "train")
        self.data, self.targets, self.target_transform = self.data[:count], self.targets[:count], None
        self.transform = transforms.Compose([*augmentations, transforms.ToTensor(), transforms.Normalize(0.47, 0.25)])


def cifar() -> tuple[Cifar, Cifar]:
    """Return 5,000 training images with crops and flips, and 1,000 test images."""
    return Cifar("train", 5000, transforms.RandomCrop(32, 4), transforms.RandomHorizontalFlip()), Cifar("test", 1000)
