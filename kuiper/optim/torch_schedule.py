"""Any `torch.optim.lr_scheduler` as a function of the step."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

import torch

from kuiper.errors import SpecError

_MOMENTUM = 0.123


def torch_schedule(
    make: Callable[[torch.optim.Optimizer], Any], learning_rates: Sequence[float], steps: int, every: float = 1
) -> Callable[[int, int], float]:
    """Run a scheduler to the end of the job on a placeholder optimizer, and return its factors as a schedule.

    A resumed job therefore needs no scheduler state, and a scheduler that is too short fails before training starts.

    Args:
        make: builds the scheduler for an optimizer.
        learning_rates: of the job's parameter groups.
        steps: length of the job.
        every: steps between calls of the scheduler's `step`.

    Raises:
        SpecError: the scheduler does more than scale all learning rates by one factor.
    """
    groups = [{"params": [torch.zeros(1)], "lr": lr} for lr in learning_rates]
    optimizer = torch.optim.SGD(groups, momentum=_MOMENTUM)
    return scheduler_factors(make(optimizer), optimizer, learning_rates, steps, every)


def scheduler_factors(
    scheduler: Any, optimizer: torch.optim.Optimizer, learning_rates: Sequence[float], steps: int, every: float
) -> Callable[[int, int], float]:
    """Run a scheduler on an optimizer whose parameters have no gradients. See `torch_schedule`."""
    name = type(scheduler).__name__
    if isinstance(scheduler, torch.optim.lr_scheduler.ReduceLROnPlateau):
        raise SpecError(f"schedule: {name} needs evaluation results, which workers do not see", "use MultiStepLR")
    optimizer.step()  # Schedulers warn if they step first.
    factors: list[float] = []
    momentum = optimizer.defaults.get("momentum")
    for _ in range(math.ceil(steps / every)):
        if factors:
            scheduler.step()
        if getattr(scheduler, "cycle_momentum", False) or optimizer.param_groups[0].get("momentum") != momentum:
            raise SpecError(f"schedule: {name} also changes the momentum", "add `cycle_momentum: false`")
        rates = [float(group["lr"]) for group in optimizer.param_groups]
        factor = max(rates) / (max(learning_rates) or 1.0)
        if not all(
            math.isclose(now, lr * factor, abs_tol=1e-15) for now, lr in zip(rates, learning_rates, strict=True)
        ):
            raise SpecError(
                f"schedule: {name} turns the learning rates {list(learning_rates)} into {rates}, not by one factor",
                "with parameter groups, leave out absolute rates such as eta_min, or give one for each group",
            )
        factors.append(factor)
    return lambda step, _steps: factors[min(int(max(step, 0) // every), len(factors) - 1)]
