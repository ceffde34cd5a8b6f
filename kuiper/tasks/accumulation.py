"""Weight the parts of a batch, so that the mean of their losses is the loss of the whole batch."""

from collections.abc import Sequence

import torch
from torch import Tensor

from kuiper.data.source import Batch
from kuiper.tasks.task import Task


def with_weights(task: Task, parts: Sequence[Batch]) -> list[tuple[Batch, Tensor | None]]:
    """Pair each part with its weight, which is None if all parts count equally. The weights have a mean of 1."""
    divisors = [each for _, targets in parts if (each := task.loss_divisor(targets)) is not None]
    if not divisors:
        return [(part, None) for part in parts]
    weights = torch.stack(divisors).float()
    return list(zip(parts, (weights / weights.mean()).nan_to_num(1.0), strict=True))


def weighted(loss: Tensor, weight: Tensor | None) -> Tensor:
    """Scale the loss of a part. A part in which no target counts gives 0, although its mean is NaN."""
    return loss if weight is None else torch.where(weight > 0, loss * weight, 0.0)
