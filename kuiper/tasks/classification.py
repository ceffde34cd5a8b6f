"""One class for each sample.

Letters: B samples of a batch.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.nn import functional

from kuiper._base.score import ACCURACY
from kuiper.data import IGNORED
from kuiper.data.targets import are_soft_labels, class_of, flat_labels
from kuiper.errors import SpecError
from kuiper.tasks.chain import Chain
from kuiper.tasks.ignored_targets import ClassTask
from kuiper.tasks.task import require_targets

TOP = 5


class Classification(ClassTask):
    """Classify samples: outputs (B, classes) are logits, targets (B,) or (B, 1) int64 class numbers.

    Targets may also be soft labels (B, classes). Accuracy then counts their most likely class as the true one.

    Scores: top_1 and top_5, the percentage of samples whose class is the most likely, or among the five most likely
    ones; and the mean loss. They leave out the label -100, and those that the user's loss ignores.

    Args:
        loss: a name of `LOSSES`: cross_entropy, nll (of log-probabilities), mse or bce (both of one-hot labels).
    """

    leading = ACCURACY

    def __init__(self, loss: str = "cross_entropy") -> None:
        self._functions = LOSSES[loss]

    def output_shape(self, targets: torch.Tensor, classes: int) -> tuple[int, ...]:
        if not are_soft_labels(targets):
            require_targets("classification", flat_labels(targets), "classes")
        return (classes,)

    def ignored(self, classes: int) -> set[int]:
        return {IGNORED, *self._ignored_by_loss.get(classes, ())}  # Another head may ignore a padding token.

    def counted(self, targets: torch.Tensor, classes: int) -> torch.Tensor:
        labels = class_of(targets)
        return super().counted(labels, classes) & (labels >= 0)

    def unknown_labels(self, targets: torch.Tensor, classes: int) -> set[int]:
        """Return the negative labels that no `ignore_index` names."""
        labels = class_of(targets)
        return set(labels[labels < 0].tolist()) - self.ignored(classes)

    def torch_loss_arguments(self, outputs: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        return outputs, flat_labels(targets)

    def losses(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return self._functions.each(outputs, flat_labels(targets))

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return self._functions.mean(outputs, flat_labels(targets))

    def loss_divisor(self, targets: torch.Tensor) -> torch.Tensor | None:
        skips_labels = self._functions in (LOSSES["cross_entropy"], LOSSES["nll"]) and not targets.is_floating_point()
        return (targets >= 0).sum() if skips_labels else None

    def vmapped_loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        return self._functions.vmapped(outputs, flat_labels(targets))

    def sums(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        if unknown := self.unknown_labels(targets, outputs.shape[1]):
            remedy = f"number the classes from 0; give a sample without a class the label {IGNORED}"
            raise SpecError(f"has the label {min(unknown)}, which the loss does not ignore", remedy, key="dataset")
        if not (counted := self.counted(targets, outputs.shape[1])).all():
            outputs, targets = outputs[counted], targets[counted]
        classes = class_of(targets)
        ranked = outputs.topk(min(TOP, outputs.shape[1]), dim=1).indices == classes[:, None]
        correct = outputs.argmax(1) == classes  # of equal outputs the first counts; topk has no rule for them
        return {
            "samples": len(targets),
            "top_1": correct.sum().item(),
            "top_5": (ranked.any(1) | correct).sum().item(),
            "loss": self.loss(outputs, targets).item() * len(targets) if len(targets) else 0.0,
        }

    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        total = sums["samples"] or math.nan
        return {
            "top_1": 100.0 * sums["top_1"] / total,
            "top_5": 100.0 * sums["top_5"] / total,
            "loss": sums["loss"] / total,
        }

    def backpropagation(self, module: nn.Module) -> Chain | None:
        return Chain.of(module) if self._functions is LOSSES["cross_entropy"] else None


def gathered_cross_entropy(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Mean cross entropy in operations that vmap knows; torch's own imports a decomposition first, for 2.5 s."""
    return _mean_nll(functional.log_softmax(logits, 1), labels)


def nll(log_probabilities: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Mean negative log-likelihood of log-probabilities (B, classes) at labels (B,).

    For models that end in log_softmax. For any other it has no lower bound, and training it would
    look like progress; scores are computed before the first step, so the mistake ends a run there.

    Raises:
        SpecError: while scoring, a sample's probabilities do not sum to 1.
    """
    if not torch.is_grad_enabled() and log_probabilities.logsumexp(1).abs().max() > 1e-2:
        raise SpecError(
            "nll takes log-probabilities, and those of this model do not sum to 1",
            "kuiper's own models output logits: use loss: cross_entropy, which is the same",
            key="loss",
        )
    return _mean_nll(log_probabilities, labels)


def _mean_nll(log_probabilities: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    count = len(labels) if labels.is_floating_point() else (labels >= 0).sum()
    return -(_at(log_probabilities, labels).sum() / count)


def mse(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Mean squared error of logits (B, classes) against one-hot labels (B,)."""
    return functional.mse_loss(logits, _one_hot(logits, labels))


def bce(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Mean binary cross entropy of logits (B, classes) against one-hot labels (B,): one against the rest."""
    return _binary(logits, labels).mean()


def _binary(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    return functional.softplus(logits) - logits * _one_hot(logits, labels)


def _one_hot(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Labels (B,) as ones and zeros like logits (B, classes). Soft labels stay as they are."""
    if labels.is_floating_point():
        return labels
    classes = torch.arange(logits.shape[1], device=logits.device)
    return (labels[:, None] == classes).to(logits.dtype)


def _picked(log_probabilities: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    return -_at(log_probabilities, labels)[:, 0]


def _at(values: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Return the value (B, 1) at each sample's class, 0 if it has none, or the expected value under its soft label."""
    if labels.is_floating_point():
        return (values * labels).sum(1, keepdim=True)
    return torch.where(labels[:, None] < 0, 0.0, values.gather(1, labels[:, None].clamp(min=0)))


class Loss(NamedTuple):
    """One loss: the mean () of a batch, the same under vmap, and the loss of each sample (B,)."""

    mean: Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
    vmapped: Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
    each: Callable[[torch.Tensor, torch.Tensor], torch.Tensor]


LOSSES: dict[str, Loss] = {
    "cross_entropy": Loss(
        functional.cross_entropy,
        gathered_cross_entropy,
        lambda logits, labels: _picked(functional.log_softmax(logits, 1), labels),
    ),
    "nll": Loss(nll, nll, _picked),
    "mse": Loss(mse, mse, lambda logits, labels: (logits - _one_hot(logits, labels)).square().mean(1)),
    "bce": Loss(bce, bce, lambda logits, labels: _binary(logits, labels).mean(1)),
}
