"""The usual step, local loop and mixing rule, as a user's own functions, and a model in two parts."""

from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from kuiper.models.mnist_cnn import mnist_cnn


class BodyAndHead(nn.Module):
    """The MNIST CNN with its last layer apart, for methods that use representations."""

    def __init__(self, shape: tuple[int, ...], classes: int) -> None:
        super().__init__()
        *body, head = mnist_cnn(shape, classes).children()
        self.body, self.head = nn.Sequential(*body), head

    def forward(self, x: Tensor) -> Tensor:
        return self.head(self.body(x))


def step(model: nn.Module, batch: tuple[Tensor, Tensor]) -> Tensor:
    return functional.cross_entropy(model(batch[0]), batch[1])


def update(model: nn.Module, batches: Iterable[tuple[Tensor, Tensor]], optimizer: torch.optim.Optimizer) -> None:
    for batch in batches:
        optimizer.zero_grad()
        step(model, batch).backward()
        optimizer.step()


def mix(model: nn.Module, neighbours: Sequence[Any]) -> None:
    own = 1 - sum(each.mixing_weight for each in neighbours)
    for name, tensor in model.state_dict().items():
        tensor.copy_(own * tensor + sum(each.mixing_weight * each.weights[name] for each in neighbours))
