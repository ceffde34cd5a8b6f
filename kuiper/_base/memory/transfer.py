"""Copies between the host and a GPU. A plain `to` or `cpu` makes the host wait for all work that the GPU has queued."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import torch
from torch import Tensor

_MOST_PINNED = 1 << 28
"""Bytes of the largest tensor that is pinned. torch keeps pinned memory for reuse, and it cannot be swapped."""


def upload(tensor: Tensor, device: torch.device | str) -> Tensor:
    """Return a tensor on a device. From the host to a GPU it goes through pinned memory, and the host does not wait."""
    if tensor.device == device:
        return tensor
    if torch.device(device).type != "cuda" or not tensor.is_cpu:
        return tensor.to(device)
    if type(tensor) is not Tensor or tensor.layout is not torch.strided or tensor.nbytes > _MOST_PINNED:
        return tensor.to(device)
    return torch.empty_like(tensor, pin_memory=True).copy_(tensor).to(device, non_blocking=True)


@contextmanager
def on_host(tensors: Mapping[str, Tensor]) -> Iterator[Mapping[str, Tensor]]:
    """Yield small tensors of one device on the CPU, and write their changes back. This waits for a GPU only once."""
    device = next(iter(tensors.values())).device
    if device.type == "cpu":
        yield tensors
        return
    names = sorted(tensors, key=lambda name: -tensors[name].element_size())  # keeps each aligned in the buffer
    own = [tensors[name] for name in names]

    def views(buffer: Tensor) -> list[Tensor]:
        parts = buffer.split([each.nbytes for each in own])
        return [part.view(each.dtype).view(each.shape) for part, each in zip(parts, own, strict=True)]

    buffer = torch.cat([each.contiguous().as_strided([each.numel()], [1]).view(torch.uint8) for each in own]).cpu()
    yield dict(zip(names, views(buffer), strict=True))
    for each, changed in zip(own, views(upload(buffer, device)), strict=True):
        each.copy_(changed)
