"""A server that clusters its clients by their last layers, and sends each the mean model of its cluster."""

from typing import Any

import torch
from torch import nn
from torch.nn import functional


def client(model: nn.Module, batches: Any, optimizer: Any, received: dict[str, Any], upload: dict[str, Any]) -> None:
    if received:
        model.load_state_dict(received)
    for x, y in batches:
        optimizer.zero_grad()
        functional.cross_entropy(model(x), y).backward()
        optimizer.step()
    upload.update(model.state_dict())


def server(model: nn.Module, clients: list[Any], state: dict[str, Any]) -> dict[str, int]:
    """Split the clients in two, by the nearer of the two that are farthest apart."""
    heads = torch.stack([each.upload["head.weight"].flatten() for each in clients])
    distances = (heads[:, None] - heads).norm(dim=2)
    sides = distances[:, list(divmod(int(distances.argmax()), len(clients)))].argmin(1).tolist()
    state["cluster"], state["models"] = {each.id: side for each, side in zip(clients, sides, strict=True)}, {}
    for side in set(sides):
        members = [each.upload for each in clients if state["cluster"][each.id] == side]
        state["models"][side] = {name: torch.stack([each[name] for each in members]).mean(0) for name in members[0]}
    return {"second_cluster": sum(sides)}


def message(model: nn.Module, state: dict[str, Any], client: int) -> dict[str, Any]:
    sent: dict[str, Any] = state["models"][state["cluster"][client]] if client in state.get("cluster", ()) else {}
    return sent
