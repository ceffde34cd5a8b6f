"""One class for each pixel, voxel or time step."""

import math
from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from kuiper._base.score import Score
from kuiper.data import IGNORED
from kuiper.errors import SpecError
from kuiper.tasks.ignored_targets import ClassTask

_OF_PROBABILITIES = "probabilities: "


class Segmentation(ClassTask):
    """Classify each position: outputs (B, classes, ...) are logits, targets (B, ...) are class numbers.

    Scores: mean_iou, the intersection over union in percent, averaged over the classes that occur in the targets or
    the predictions and are not ignored; top_1, the percentage of correct positions; and the mean cross entropy.

    A single output channel is the logit of class 1, which is predicted if it is positive. It is taken as a probability,
    with a threshold of 0.5, if the user's loss does not show that it is a logit and all outputs lie from 0 to 1.

    Args:
        ignore_index: the target of positions that do not count. With the default, those that the user's loss ignores
            do not count either.
    """

    leading = Score("mean_iou", "mean IoU", "%")

    def __init__(self, ignore_index: int = IGNORED) -> None:
        self._ignored = ignore_index

    def output_shape(self, targets: Tensor, classes: int) -> tuple[int, ...]:
        if not isinstance(targets, Tensor) or targets.is_floating_point() or targets.dim() < 2:
            raise SpecError(
                "segmentation learns a mask of class numbers for each sample, and the targets are no masks",
                "return an integer tensor such as (height, width), or choose another task",
                key="task",
            )
        return (classes, *targets.shape[1:])

    def check(self, outputs: Any, targets: Any, classes: int) -> None:
        super().check(outputs, targets, outputs.shape[1])  # Masks stay on disk, so their classes are not counted.
        if outputs.shape[1] == 1 and self._ignored in (0, 1):
            raise SpecError(
                f"is {self._ignored}, which leaves a model with one output channel only one class to predict",
                "leave it out; the channel is scored as the logit of class 1",
                key="task.ignore_index",
            )

    def torch_loss_arguments(self, outputs: Tensor, targets: Tensor) -> tuple[Tensor, Tensor]:
        if outputs.shape[1] == 1:
            return outputs[:, 0], targets.to(outputs.dtype)
        return outputs, targets.long()

    def losses(self, outputs: Tensor, targets: Tensor) -> Tensor:
        counted = (targets.long() != self._ignored).flatten(1).sum(1)
        return self._by_position(outputs, targets).flatten(1).sum(1) / counted.clamp(min=1)

    def loss(self, outputs: Tensor, targets: Tensor) -> Tensor:
        return self._by_position(outputs, targets).sum() / (targets.long() != self._ignored).sum().clamp(min=1)

    def loss_divisor(self, targets: Tensor) -> Tensor:
        return (targets.long() != self._ignored).sum()

    def sums(self, outputs: Tensor, targets: Tensor) -> dict[str, Any]:
        targets = targets.long().masked_fill(~self.counted(targets, outputs.shape[1]), self._ignored)
        sums = self._sums(outputs, targets)
        if outputs.shape[1] == 1 and not self._takes_logits:  # Only the whole set tells logits from probabilities.
            sums |= {_OF_PROBABILITIES + name: each for name, each in self._sums(outputs.logit(1e-7), targets).items()}
            sums["logits"] = int(((outputs < 0) | (outputs > 1)).sum())
        return sums

    def _sums(self, outputs: Tensor, targets: Tensor) -> dict[str, Any]:
        logits = _by_class(outputs)
        classes, counted = logits.shape[1], targets.long() != self._ignored
        loss = self._by_position(outputs, targets).sum(dtype=torch.float64).item()
        pairs = (targets.long() * classes + logits.argmax(1))[counted]
        return {"confusion": pairs.bincount(minlength=classes**2).view(classes, classes).double().cpu(), "loss": loss}

    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        if sums.get("logits") == 0:
            sums = {name: sums[_OF_PROBABILITIES + name] for name in ("confusion", "loss")}
        confusion = sums["confusion"]
        correct, total = confusion.diag(), confusion.sum().item() or math.nan
        union = confusion.sum(0) + confusion.sum(1) - correct
        scored = [each not in self.ignored(len(union)) for each in range(len(union))]
        return {
            "mean_iou": 100.0 * (correct / union)[scored].nanmean().item(),
            "top_1": 100.0 * correct.sum().item() / total,
            "loss": sums["loss"] / total,
        }

    def _by_position(self, outputs: Tensor, targets: Tensor) -> Tensor:
        logits = _by_class(outputs)
        targets, classes = targets.long(), logits.shape[1]
        try:
            return functional.cross_entropy(logits, targets, ignore_index=self._ignored, reduction="none")
        except IndexError as error:
            if not len(outside := targets[(targets != self._ignored) & ((targets < 0) | (targets >= classes))]):
                raise
            raise SpecError(
                f"a mask has the target {int(outside[0])}, and the model predicts {classes} classes",
                f"if it is a class, number the classes from 0 to {classes - 1}; "
                f"if it means unlabelled, write `task: {{segmentation: {{ignore_index: {int(outside[0])}}}}}`",
                key="task",
            ) from error


def _by_class(outputs: Tensor) -> Tensor:
    """Return logits (B, classes, ...). A single channel is the logit of class 1 against class 0."""
    return torch.cat([torch.zeros_like(outputs), outputs], 1) if outputs.shape[1] == 1 else outputs
