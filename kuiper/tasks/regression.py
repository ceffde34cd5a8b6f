"""Numbers for each sample.

Letters: B samples of a batch, k numbers to predict.
"""

import math
from collections.abc import Mapping
from typing import Any

import torch

from kuiper._base.score import Score
from kuiper.tasks.task import PredictionTask, require_targets


class Regression(PredictionTask):
    """Predict numbers: outputs (B, k), targets (B, k) float32; the loss is the mean squared error.

    Scores: rmse, the root of the mean squared error, in the unit of the targets; r2, the part of the targets' variance
    that is explained, over all k together, each about its own mean; and the loss.
    """

    leading = Score("rmse", "RMSE", lower_is_better=True)

    def output_shape(self, targets: torch.Tensor, classes: int) -> tuple[int, ...]:
        require_targets("regression", targets, "numbers")
        return (classes,) if targets.dim() <= 2 else tuple(targets.shape[1:])

    def check(self, outputs: Any, targets: Any, classes: int) -> None:
        super().check(outputs[:, None] if outputs.dim() == 1 else outputs, targets, classes)

    def torch_loss_arguments(self, outputs: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        return outputs.reshape_as(targets), targets

    def losses(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return (_matrix(outputs) - _matrix(targets)).square().mean(1)

    def sums(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        errors, exact = (_matrix(outputs) - _matrix(targets)).double(), _matrix(targets).double()
        return {
            "samples": len(targets),
            "errors": errors.square().sum(0),
            "values": exact.sum(0),
            "squares": exact.square().sum(0),
        }

    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        samples, errors = sums["samples"], sums["errors"].sum().item()
        spread = (sums["squares"] - sums["values"].square() / samples).sum().item()
        loss = errors / (samples * len(sums["errors"]))
        return {"rmse": math.sqrt(loss), "r2": 1 - errors / spread if spread > 0 else math.nan, "loss": loss}


def _matrix(values: torch.Tensor) -> torch.Tensor:
    """Return shape (B, k), so that (B,) and (B, 1) never broadcast against each other."""
    return values.reshape(len(values), -1)
