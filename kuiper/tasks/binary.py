"""Two classes, predicted by one logit.

Letters: B samples of a batch, N of a set.
"""

import math
from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from kuiper._base.score import ACCURACY
from kuiper.errors import SpecError
from kuiper.tasks.task import PredictionTask


class Binary(PredictionTask):
    """Classify samples as 0 or 1. Outputs and targets have shape (B,) or (B, 1); targets are integers or floats.

    A model with two outputs, as the built-in ones have for two classes, works too: its logit is their difference.
    The loss is the binary cross entropy. Scores: top_1, the accuracy in percent at a probability of 0.5; f1 of the
    positive class, which is nan if no sample has that class or is predicted to; auc, the area under the ROC curve,
    which is nan for a set with one class; and the loss.

    Args:
        probabilities: True if the model returns the probability of class 1.
        positive: the class that f1 and the user's metrics treat as positive, 1 by default. Training is the same.
    """

    leading = ACCURACY
    _swaps = False

    def __init__(self, probabilities: bool = False, positive: int | None = None) -> None:
        self._ends_in_sigmoid, self._swaps = probabilities, positive == 0

    def output_shape(self, targets: Tensor, classes: int) -> tuple[int, ...]:
        require_binary(targets)
        return (1,)

    def check(self, outputs: Any, targets: Any, classes: int) -> None:
        count = len(targets)
        if tuple(outputs.shape) not in ((count,), (count, 1), (count, 2)):
            raise SpecError(
                f"puts out shape {list(outputs.shape)} for {count} samples",
                f"return one logit per sample, of shape [{count}] or [{count}, 1]",
                key="model",
            )
        if self._ends_in_sigmoid and ((outputs < 0) | (outputs > 1)).any():
            raise SpecError(
                "is true, and the model's outputs are not from 0 to 1", "leave it out", key="task.probabilities"
            )

    def torch_loss_arguments(self, outputs: Tensor, targets: Tensor) -> tuple[Tensor, Tensor]:
        values = self._values(outputs)
        return values, targets.reshape(-1).to(values.dtype)

    def losses(self, outputs: Tensor, targets: Tensor) -> Tensor:
        values = self._values(outputs)
        logits = values.logit(1e-7) if self._ends_in_sigmoid else values
        return functional.softplus(logits) - logits * targets.reshape(-1)

    def sums(self, outputs: Tensor, targets: Tensor) -> dict[str, Any]:
        require_binary(targets)
        return {
            "loss": self.losses(outputs, targets).sum(dtype=torch.float64).item(),
            "values": [self._values(outputs).cpu()],
            "positive": [(targets.reshape(-1) > 0.5).cpu()],
        }

    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        values, positive = torch.cat(sums["values"]), torch.cat(sums["positive"])
        predicted = values > (0.5 if self._ends_in_sigmoid else 0.0)
        found, wanted = (~predicted, ~positive) if self._swaps else (predicted, positive)
        total = int(found.sum() + wanted.sum())
        return {
            "top_1": 100.0 * int((predicted == positive).sum()) / len(values),
            "f1": 2 * int((found & wanted).sum()) / total if total else math.nan,
            "auc": _auc(values, positive),
            "loss": sums["loss"] / len(values),
        }

    def for_metrics(self, outputs: Tensor, targets: Tensor) -> tuple[Tensor, Tensor]:
        """Return outputs and targets of the same shapes, in which the positive class is class 1."""
        if not self._swaps:
            return outputs, targets
        if outputs.numel() > len(outputs):
            return outputs.flip(1), 1 - targets
        return 1 - outputs if self._ends_in_sigmoid else -outputs, 1 - targets

    def _values(self, outputs: Tensor) -> Tensor:
        """Return the logit or probability (B,) of class 1."""
        matrix = outputs.reshape(len(outputs), -1)
        return matrix[:, -1] if self._ends_in_sigmoid or matrix.shape[1] == 1 else matrix[:, 1] - matrix[:, 0]

    def _probabilities(self, outputs: Tensor) -> Tensor:
        values = self._values(outputs).double()
        return values if self._ends_in_sigmoid else values.sigmoid()


def require_binary(targets: Any) -> None:
    """Raise SpecError unless targets are one number from 0 to 1 per sample."""
    if not isinstance(targets, Tensor) or targets.numel() != len(targets):
        raise SpecError(
            "binary learns one label per sample, and the dataset has several",
            "write `task: tagging` for a vector of tags, or `task: custom`",
            key="task",
        )
    if targets.min() < 0 or targets.max() > 1:
        raise SpecError(
            f"binary learns the labels 0 and 1, and the dataset has {targets.min():g} to {targets.max():g}",
            "map the labels to 0 and 1, or write `task: classification`",
            key="task",
        )


def _auc(values: Tensor, positive: Tensor) -> float:
    """Return the probability that a positive sample has a higher value (N,) than a negative one; ties count half."""
    positives, negatives = values[positive], values[~positive].sort().values
    if not len(positives) or not len(negatives) or values.isnan().any():
        return math.nan
    below = torch.searchsorted(negatives, positives) + torch.searchsorted(negatives, positives, right=True)
    return int(below.sum()) / (2 * len(positives) * len(negatives))
