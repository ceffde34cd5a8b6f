"""The messages of FedKD (Wu et al. 2022): changes as truncated SVDs, whose rank follows a rising share of energy."""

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


def factors(change: Tensor, energy: float) -> Tensor | tuple[Tensor, Tensor]:
    """Return a matrix as two thin ones, and any other tensor as it is."""
    if change.dim() != 2:
        return change
    values, vectors = torch.linalg.eigh((change @ change.T).double())  # In float32, a low rank can give NaN.
    rank = int((values.flip(0).cumsum(0) < energy * values.sum()).sum()) + 1
    basis = vectors[:, -rank:].to(change.dtype)
    return basis, basis.T @ change


def restored(sent: Tensor | tuple[Tensor, Tensor]) -> Tensor:
    return sent[0] @ sent[1] if isinstance(sent, tuple) else sent


def client(
    model: nn.Module, batches: Any, optimizer: Any, received: dict[str, Any], upload: dict[str, Any], step: int
) -> None:
    """Apply the last round's mean change, train, upload the change and undo it. All clients must take part."""
    for name, sent in received.items():
        model.state_dict()[name].add_(restored(sent))
    before = {name: each.clone() for name, each in model.state_dict().items()}
    for x, y in batches:
        optimizer.zero_grad()
        functional.cross_entropy(model(x), y).backward()
        optimizer.step()
    upload.update({name: factors(each - before[name], energy(step)) for name, each in model.state_dict().items()})
    model.load_state_dict(before)


def energy(step: int) -> float:
    return 0.95 - 0.5 / step


def server(model: nn.Module, clients: list[Any], state: dict[str, Any], step: int) -> None:
    for name in clients[0].upload:
        mean = torch.stack([restored(each.upload[name]) for each in clients]).mean(0)
        state[name] = factors(mean, energy(step))


def message(model: nn.Module, state: dict[str, Any]) -> dict[str, Any]:
    return state
