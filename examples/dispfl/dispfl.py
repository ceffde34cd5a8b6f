"""Dis-PFL (Dai et al. 2022): each peer trains a sparse model of its own, and averages only where masks overlap."""

import math
from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F
from torch.utils.data import DataLoader, Dataset


def net(shape: tuple[int, ...], classes: int) -> nn.Module:
    return nn.Sequential(
        nn.Flatten(),
        nn.Linear(math.prod(shape), 64),
        nn.BatchNorm1d(64),
        nn.ReLU(),
        nn.Dropout(0.1),
        nn.Linear(64, classes),
    )


@torch.no_grad()
def apply_masks(model: nn.Module, masks: dict[str, Tensor]) -> None:
    for name, mask in masks.items():
        model.get_parameter(name).mul_(mask)


def train(
    model: nn.Module,
    batches: Iterable[Any],
    optimizer: torch.optim.Optimizer,
    state: dict[str, Any],
    upload: dict[str, Any],
    local_data: Dataset[Any],
    step: int,
    density: float = 0.5,
    pruned: float = 0.2,
) -> Tensor:
    """Train the weights inside the peer's masks, and then move the masks towards large gradients."""
    if not state:
        state["masks"] = {
            name: torch.rand_like(each) < density for name, each in model.named_parameters() if each.dim() > 1
        }
    masks = state["masks"]
    apply_masks(model, masks)
    for x, y in batches:
        optimizer.zero_grad()
        loss = F.cross_entropy(model(x), y)
        loss.backward()
        optimizer.step()
        apply_masks(model, masks)
    upload["masks"] = dict(masks)

    x, y = (each.to(loss.device) for each in next(iter(DataLoader(local_data, batch_size=64, shuffle=True))))
    model.eval().zero_grad()
    F.cross_entropy(model(x), y).backward()
    for name, mask in masks.items():
        weight = model.get_parameter(name)
        assert weight.grad is not None
        count, flat = int(pruned / math.sqrt(step) * mask.sum()), mask.flatten().clone()
        flat[weight.abs().masked_fill(~mask, math.inf).flatten().topk(count, largest=False).indices] = False
        flat[weight.grad.abs().flatten().masked_fill(flat, -1).topk(count).indices] = True
        masks[name] = flat.view_as(mask)
    state["sent masks"] = upload["masks"]
    return loss.detach()


@torch.no_grad()
def mix(model: nn.Module, neighbours: Sequence[Any], state: dict[str, Any]) -> None:
    """Average each weight over the peers that have trained it, and keep it if it is inside the new mask."""
    for name, mask in state["sent masks"].items():
        weight = model.get_parameter(name)
        total = weight + sum(each.weights[name] for each in neighbours)
        count = mask.float() + sum(each.upload["masks"][name] for each in neighbours)
        weight.copy_(total / count.clamp(min=1))
    apply_masks(model, state["masks"])
