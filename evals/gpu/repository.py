"""FedAvg as research repositories write it, and its port. No kuiper here."""

import copy
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.utils.data import DataLoader, Dataset

BATCH, LR, MOMENTUM = 32, 0.01, 0.5


class Split(Dataset[Any]):
    """A client's part of a dataset, which is read one sample at a time."""

    def __init__(self, dataset: Any, indices: Sequence[int]) -> None:
        self.dataset, self.indices = dataset, indices

    def __len__(self) -> int:
        return len(self.indices)

    def __getitem__(self, index: int) -> Any:
        return self.dataset[self.indices[index]]


def train(model: nn.Module, batches: Iterable[Any]) -> Tensor:
    """Train on some batches. This is the `local_update`."""
    device = next(model.parameters()).device
    optimizer = torch.optim.SGD(model.parameters(), LR, MOMENTUM)
    for x, y in batches:
        optimizer.zero_grad()
        loss = functional.cross_entropy(model(x.to(device)), y.to(device))
        loss.backward()
        optimizer.step()
    return loss.detach()


def client(model: nn.Module, batches: Any, local_data: Any) -> float:
    """Train for one epoch with a loader of the client's own. This is the ported client."""
    return train(model, DataLoader(Split(local_data, range(len(local_data))), BATCH, shuffle=True)).item()


def rounds(model: nn.Module, parts: Sequence[Any]) -> Iterator[None]:
    """Yield after each round of the repository's own loop."""
    while True:
        weights = []
        for part in parts:
            client(local := copy.deepcopy(model), None, part)
            weights.append(local.state_dict())
        model.load_state_dict(
            {name: torch.stack([each[name] for each in weights]).sum(0) / len(parts) for name in weights[0]}
        )
        yield
