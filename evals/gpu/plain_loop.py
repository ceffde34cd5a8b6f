"""A training step in plain PyTorch. Jobs take this file to their hosts, so it imports nothing from evals."""

import copy
import json
import time
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import nn
from torch.nn import functional

from kuiper.agent.survey import nvidia_driver

LAYOUTS = torch.contiguous_format, torch.channels_last
CLASSES, LR = 10, 0.05
MARK = "plain loop: "
TIMED_ROUND = 3
"""The trial calls of a job's start count as the first two."""


def plain_step(
    module: nn.Module, shape: Sequence[int], batch: int, layout: torch.memory_format, bfloat16: bool = False
) -> Callable[[], None]:
    """Return one step of SGD on a batch that is on the module's device already."""
    device = next(module.parameters()).device
    module.to(memory_format=layout).train()
    optimizer = torch.optim.SGD(module.parameters(), lr=LR)
    x = torch.randn(batch, *shape, device=device).to(memory_format=layout)
    y = torch.arange(batch, device=device) % CLASSES

    def step() -> None:
        optimizer.zero_grad(set_to_none=True)
        with torch.autocast(device.type, torch.bfloat16, enabled=bfloat16):
            logits = module(x)
        functional.cross_entropy(logits.float(), y).backward()
        optimizer.step()

    return step


def report(model: nn.Module, batches: Any, step: int, shape: Sequence[int], batch: int, steps: int) -> None:
    """Print the seconds of a plain step in the faster layout, and the host's driver. This is a job's `local_update`."""
    if step != TIMED_ROUND:
        return
    seconds = []
    for layout in LAYOUTS:
        module = copy.deepcopy(model)
        call, weight = plain_step(module, shape, batch, layout), next(module.parameters())
        for _ in range(2):  # the first pass warms up
            began = time.perf_counter()
            for _ in range(steps):
                call()
            weight.detach().sum().item()  # waits for the device
            taken = time.perf_counter() - began
        seconds.append(taken / steps)
    print(MARK + json.dumps({"seconds": min(seconds), "driver": (nvidia_driver() or {}).get("driver")}), flush=True)
