"""The usual step and the usual local loop, as a user's own functions."""

from collections.abc import Iterable

import torch
from torch import Tensor, nn
from torch.nn import functional


def step(model: nn.Module, batch: tuple[Tensor, Tensor]) -> Tensor:
    return functional.cross_entropy(model(batch[0]), batch[1])


def update(model: nn.Module, batches: Iterable[tuple[Tensor, Tensor]], optimizer: torch.optim.Optimizer) -> None:
    for batch in batches:
        optimizer.zero_grad()
        step(model, batch).backward()
        optimizer.step()
