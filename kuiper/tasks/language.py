"""Tokens of a text: the next one at each position, or those that were masked.

Letters: B texts of a batch, L positions, V tokens of the vocabulary.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any

import torch
from torch.nn import functional
from torch.utils._pytree import tree_map

from kuiper._base.score import PERPLEXITY, perplexity
from kuiper.data import IGNORED
from kuiper.tasks.calling import predictions
from kuiper.tasks.task import PredictionTask, require_targets


class Language(PredictionTask):
    """Predict tokens: outputs (B, L, V) are logits, targets (B, L) int64 tokens, or `IGNORED`.

    A batch's loss is the mean cross entropy over its positions that count, a text's the mean over its own (0 where it
    has none). Scores: perplexity, exp(loss); top_1, the percentage of positions whose token is the most likely; and
    the loss.
    """

    leading = PERPLEXITY

    def output_shape(self, targets: torch.Tensor, classes: int) -> tuple[int, ...]:
        require_targets("language", targets, "tokens")
        return (targets.shape[1], classes)

    def torch_loss_arguments(self, outputs: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        return outputs.flatten(0, 1), targets.flatten()

    def losses(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        losses, counted = _by_position(outputs, targets)
        return losses.sum(1) / counted.sum(1).clamp(min=1)

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        losses, counted = _by_position(outputs, targets)
        return losses.sum() / counted.sum().clamp(min=1)

    def loss_divisor(self, targets: torch.Tensor) -> torch.Tensor:
        return (targets != IGNORED).sum()

    def sums(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        losses, counted = _by_position(outputs, targets)
        right = (outputs.argmax(2) == targets) & counted
        return {
            "positions": counted.sum().item(),
            "top_1": right.sum().item(),
            "loss": losses.sum(dtype=torch.float64).item(),
        }

    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        total = sums["positions"] or math.nan
        loss = sums["loss"] / total
        return {"perplexity": perplexity(loss), "top_1": 100.0 * sums["top_1"] / total, "loss": loss}


def counted_targets(
    loss: Callable[[Any, Any], torch.Tensor], outputs: Any, targets: torch.Tensor, logits: torch.Tensor | None = None
) -> torch.Tensor:
    """Return targets (B, L), or one label per sample, with `IGNORED` at the positions that a user's loss ignores.

    These are the positions whose logits get no gradient, whether by `ignore_index`, a class weight of 0 or a mask.
    The logits are made up, because the gradient of a confident prediction can round to zero.
    """
    logits = predictions(outputs) if logits is None else logits
    probe = torch.linspace(0.1, 0.9, logits.shape[-1], device=logits.device).to(logits.dtype).expand_as(logits)
    with torch.enable_grad():
        probe.requires_grad_()
        value = loss(tree_map(lambda each: probe if each is logits else each, outputs), targets)
        [gradient] = torch.autograd.grad(value, probe, allow_unused=True) if value.requires_grad else [None]
    if gradient is None:
        return targets
    counted = gradient.nan_to_num().any(-1)  # A mean over no positions is NaN.
    return targets.masked_fill(~counted.view_as(targets), IGNORED)


def _by_position(outputs: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the cross entropy (B, L) at each position, 0 where none counts, and True where one does."""
    counted = targets != IGNORED
    logs = functional.log_softmax(outputs, 2).gather(2, torch.where(counted, targets, 0)[:, :, None])[:, :, 0]
    return torch.where(counted, -logs, 0.0), counted
