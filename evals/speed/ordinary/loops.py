"""FedAvg in PyTorch. The plain loop reads one sample at a time, and the tuned loop transforms whole batches by hand."""

from collections.abc import Callable
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.utils.data import default_collate

CLIENTS, STEPS, BATCH, EVALUATION_BATCH, LR = 10, 5, 32, 128, 0.05
Reader = Callable[[Tensor], Any]


def plain(dataset: Any) -> Reader:
    return lambda indices: default_collate([dataset[index] for index in indices.tolist()])


def tuned(dataset: Any) -> Reader:
    """Return a reader with the random draws and the bits of `plain`, for the Datasets of project.py."""
    pixels, labels = np.asarray(dataset.data), torch.as_tensor(dataset.targets)
    pixels = pixels.reshape(*pixels.shape[:3], -1)
    *augmentations, _, normalize = dataset.transform.transforms

    def read(indices: Tensor) -> tuple[Tensor, Tensor]:
        images = pixels[indices.numpy()]
        if augmentations:
            for image, padded in zip(images, np.pad(images, ((0, 0), (4, 4), (4, 4), (0, 0))), strict=True):
                top, left = torch.randint(9, (1,)).item(), torch.randint(9, (1,)).item()
                crop = padded[top : top + 32, left : left + 32]
                image[:] = crop[:, ::-1] if torch.rand(1).item() < 0.5 else crop
        batch = torch.from_numpy(images).permute(0, 3, 1, 2).to(torch.float32, memory_format=torch.contiguous_format)
        return normalize(batch.div_(255)), labels[indices]

    first, second = ((torch.manual_seed(0), each(torch.arange(BATCH))[0])[1] for each in (read, plain(dataset)))
    assert torch.equal(first, second) and first.stride() == second.stride()
    return read


@torch.no_grad()
def evaluate(model: nn.Module, test: Any, read_test: Reader) -> float:
    """Return the sum of the test batches' losses."""
    model.eval()
    batches = map(read_test, torch.arange(len(test)).split(EVALUATION_BATCH))
    loss = sum(float(functional.cross_entropy(model(inputs), targets)) for inputs, targets in batches)
    model.train()
    return loss


def fedavg(model: nn.Module, train: Any, test: Any, reader: Callable[[Any], Reader]) -> Callable[[], None]:
    """Return a function that runs one round and its evaluation."""
    read, read_test, parameters = reader(train), reader(test), list(model.parameters())
    optimizer = torch.optim.SGD(parameters, LR)

    def loss(inputs: Tensor, targets: Tensor) -> Tensor:
        return functional.cross_entropy(model(inputs), targets)

    def one_round() -> None:
        first, total = [each.detach().clone() for each in parameters], list(map(torch.zeros_like, parameters))
        for _ in range(CLIENTS):
            for indices in torch.randint(len(train), (STEPS, BATCH)):
                optimizer.zero_grad()
                loss(*read(indices)).backward()
                optimizer.step()
            with torch.no_grad():
                torch._foreach_add_(total, parameters, alpha=1 / CLIENTS)
                torch._foreach_copy_(parameters, first)
        with torch.no_grad():
            torch._foreach_copy_(parameters, total)
        evaluate(model, test, read_test)

    return one_round
