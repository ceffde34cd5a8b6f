"""Combine the losses of evaluation batches, so that the result does not depend on the size of the batches."""

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import torch
from torch import Tensor

from kuiper.boundary.seeding import seeded
from kuiper.data import IGNORED
from kuiper.tasks.calling import select
from kuiper.tasks.ignored_targets import ClassTask
from kuiper.tasks.language import Language
from kuiper.tasks.task import Task

_TOTAL, _WEIGHT = "own loss", "weight of own loss"


class LossOverBatches:
    """The user's loss on a whole set. A sum is divided by the number of samples, and a mean is that of the set.

    Args:
        task: tells which targets count in a mean.
        is_sum: None to find out from the first batch whose loss is finite and not 0.
    """

    def __init__(self, task: Task | None, is_sum: bool | None = None) -> None:
        self._task, self._is_sum = task, is_sum

    def learn(self, loss: Callable[[Any], Tensor], batch: Any, count: int) -> None:
        """Find out if the loss is a sum, which doubles if each sample of a batch occurs twice."""
        if self._is_sum is not None:
            return
        self._is_sum, half = False, torch.arange(max(1, count // 2))
        with suppress(Exception), seeded(0, gpu=True), torch.no_grad():  # A loss may refuse a part of a batch.
            once, twice = (float(loss(select(batch, half.repeat(times), count))) for times in (1, 2))
            self._is_sum = math.isclose(twice, 2 * once, rel_tol=0.05) if once and math.isfinite(once) else None

    def sums(self, loss: float, predictions: Any, targets: Any, count: int) -> dict[str, float]:
        """Return the sums of a batch of `count` samples, for `mean`."""
        if self._is_sum:
            return {_TOTAL: loss, _WEIGHT: count}
        weight: float = count
        if isinstance(self._task, Language):
            weight = int((targets != IGNORED).sum())
        elif isinstance(self._task, ClassTask):
            weight = self._task.loss_weight(targets, predictions.shape[1])
        return {_TOTAL: loss * weight if weight else 0.0, _WEIGHT: weight}

    def mean(self, sums: Mapping[str, Any]) -> float:
        """Return the loss of the set; NaN if no target counts."""
        return float(sums[_TOTAL] / (sums[_WEIGHT] or math.nan))
