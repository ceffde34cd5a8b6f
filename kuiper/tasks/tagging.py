"""Any number of tags for each sample.

Letters: B samples of a batch.
"""

import math
from collections.abc import Mapping
from typing import Any

import torch
from torch.nn import functional

from kuiper._base.score import ACCURACY
from kuiper.data.targets import has_integer_rows
from kuiper.errors import SpecError
from kuiper.tasks.classification import TOP
from kuiper.tasks.task import PredictionTask, require_targets


class Tagging(PredictionTask):
    """Tag samples: outputs (B, tags) are logits, targets (B, tags) ones and zeros of any dtype.

    The loss is the mean binary cross entropy over all tags. Scores: top_1 and top_5, the percentage of samples that
    have the most likely tag, or one of the five most likely ones, of those that have any; and the loss. With a single
    tag, both are the accuracy at a probability of 0.5.
    """

    leading = ACCURACY

    def output_shape(self, targets: torch.Tensor, classes: int) -> tuple[int, ...]:
        if not has_integer_rows(targets):
            require_targets("tagging", targets, "numbers")
        if targets.dim() != 2:
            raise SpecError(
                "tagging needs a vector of tags per sample", "write `task: custom` with your `loss`", key="task"
            )
        if not ((targets == 0) | (targets == 1)).all():
            raise SpecError(
                "tagging learns ones and zeros; the dataset has other numbers", "write `task: regression`", key="task"
            )
        return (classes,)

    def torch_loss_arguments(self, outputs: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        return outputs, targets if targets.is_floating_point() else targets.to(outputs.dtype)

    def losses(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return (functional.softplus(outputs) - outputs * targets).mean(1)

    def sums(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        ranked = targets.gather(1, outputs.topk(min(TOP, outputs.shape[1]), dim=1).indices) > 0
        tagged = (targets > 0).any(1)
        if outputs.shape[1] == 1:  # the only tag is always the most likely one
            ranked, tagged = (outputs > 0) == (targets > 0), torch.ones_like(tagged)
        return {
            "samples": len(targets),
            "tagged": tagged.sum().item(),
            "top_1": ranked[:, 0].sum().item(),
            "top_5": ranked.any(1).sum().item(),
            "loss": self.losses(outputs, targets).sum(dtype=torch.float64).item(),
        }

    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        tagged = sums["tagged"] or math.nan
        return {
            "top_1": 100.0 * sums["top_1"] / tagged,
            "top_5": 100.0 * sums["top_5"] / tagged,
            "loss": sums["loss"] / sums["samples"],
        }

    def _probabilities(self, outputs: torch.Tensor) -> torch.Tensor:
        return outputs.double().sigmoid()
