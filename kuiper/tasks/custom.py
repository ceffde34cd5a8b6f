"""Tasks that train on a loss function of the user's."""

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy, deepcopy
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn
from torch._C._functorch import is_batchedtensor
from torch.utils._pytree import tree_leaves, tree_map_only

from kuiper._base.score import Score
from kuiper._base.user_code import call_user
from kuiper.data import IGNORED
from kuiper.errors import SpecError
from kuiper.tasks.calling import select
from kuiper.tasks.classification import Classification
from kuiper.tasks.ignored_targets import ClassTask, LossCall
from kuiper.tasks.language import Language, counted_targets
from kuiper.tasks.segmentation import Segmentation
from kuiper.tasks.set_loss import LossOverBatches
from kuiper.tasks.task import Task

log = logging.getLogger(__name__)

LossFunction = Callable[[Any, Any], Tensor]


class Custom(Task):
    """Train on `loss(model(inputs), targets)`, for outputs and targets of any structure.

    A loss of `torch.nn` gets the predictions within a tuple or dict output. Any other loss gets the whole output.

    Args:
        loss: returns one number for a batch.
        scored_as: a task that adds its scores, such as accuracy. Without one, the loss is the only score.

    Raises:
        SpecError: the loss has trainable parameters.
    """

    leading = Score("loss", "loss", lower_is_better=True)

    def __init__(self, loss: LossFunction, scored_as: Task | None = None) -> None:
        for name, parameter in loss.named_parameters() if isinstance(loss, nn.Module) else ():
            if parameter.requires_grad:
                raise SpecError(
                    f"it has the trainable parameter {name}, and only the model is trained",
                    "move the parameter to the model and return it from forward, or freeze it",
                    key="loss",
                )
        self._loss, self.scored_as = loss, scored_as
        self._from_torch = getattr(loss, "func", loss).__module__.startswith("torch.")
        self._device = torch.device("cpu")
        self._warned = False
        reduction = getattr(loss, "keywords", {}).get("reduction", getattr(loss, "reduction", None))
        self._over_batches = LossOverBatches(scored_as, True if reduction == "sum" else None)
        if scored_as is not None:
            self.leading = scored_as.leading

    def output_shape(self, targets: Tensor, classes: int) -> tuple[int, ...]:
        if self.scored_as is None:
            return tuple(_first_tensor(targets).shape[1:])
        return self.scored_as.output_shape(targets, classes)

    def check(self, outputs: Any, targets: Any, classes: int) -> None:
        if self.scored_as is not None:
            self.scored_as.check(self.predictions_in(outputs), targets, classes)
        if isinstance(self.scored_as, Segmentation) and self.predictions_in(outputs).shape[1] == 1:
            function = getattr(self._loss, "func", self._loss)
            if function is nn.functional.cross_entropy or isinstance(function, nn.CrossEntropyLoss):
                remedy = "use torch.nn.BCEWithLogitsLoss, or give the model two channels"
                raise SpecError("needs a channel per class, and the model has one channel", remedy, key="loss")

    def loss(self, outputs: Any, targets: Any) -> Tensor:
        if isinstance(self._loss, nn.Module | partial) and (device := _device_of(targets, outputs)) != self._device:
            self._loss, self._device = _moved(self._loss, device), device
        if self._from_torch:
            outputs = self.predictions_in(outputs)
            if self.scored_as is not None:
                outputs, targets = self.scored_as.torch_loss_arguments(outputs, targets)
        if not isinstance(self.scored_as, ClassTask):
            return call_user("loss", self._loss, outputs, targets)
        with self.scored_as.following_loss(LossCall(self._loss, outputs, self.predictions_in(outputs), targets)):
            return call_user("loss", self._loss, outputs, targets)

    def loss_divisor(self, targets: Any) -> Tensor | None:
        loss = self._loss
        if type(loss) in (nn.CrossEntropyLoss, nn.NLLLoss):
            options = {name: getattr(loss, name) for name in ("weight", "ignore_index", "reduction")}
        elif getattr(loss, "func", loss) in (nn.functional.cross_entropy, nn.functional.nll_loss):
            options = getattr(loss, "keywords", {})
        else:
            return None
        if options.get("reduction", "mean") != "mean" or targets.is_floating_point():
            return None
        labels, weight = targets.long(), options.get("weight")
        counted = labels != options.get("ignore_index", IGNORED)
        return counted.sum() if weight is None else (weight.to(labels.device)[labels * counted] * counted).sum()

    def losses(self, outputs: Any, targets: Any) -> Tensor:
        """Return the loss of each sample, or the batch loss for all if it has no value for a single sample."""
        count = len(_first_tensor(targets))
        with suppress(RuntimeError, ValueError, IndexError, AssertionError):
            samples = (select((outputs, targets), slice(at, at + 1), count) for at in range(count))
            each = torch.stack([self.loss(*sample) for sample in samples])
            if self._from_torch:
                return each
            usable = each.any() & ~each.isnan().any()
            if is_batchedtensor(each):  # The batched engine cannot branch on values.
                return torch.where(usable, each, self.loss(outputs, targets))
            if usable:
                return each
        loss = self.loss(outputs, targets)
        if not self._warned and (is_batchedtensor(loss) or (loss.isfinite() and loss != 0)):
            self._warned = True
            log.warning("loss: it has no value for a single sample, so the selector uses the loss of the batch")
        return loss.expand(count)

    def sums(self, outputs: Any, targets: Any) -> dict[str, Any]:
        count = len(_first_tensor(targets))
        self._over_batches.learn(self._trial_loss, (outputs, targets), count)
        loss = self.loss(outputs, targets).item()
        if self.scored_as is None:
            return self._over_batches.sums(loss, None, targets, count)
        predictions = self.predictions_in(outputs)
        if isinstance(self.scored_as, Language):
            targets = counted_targets(self.loss, outputs, targets, predictions)
        elif isinstance(self.scored_as, Classification) and self.scored_as.unknown_labels(
            targets, predictions.shape[1]
        ):
            targets = targets.where(targets >= 0, counted_targets(self.loss, outputs, targets, predictions))
        return self.scored_as.sums(predictions, targets) | self._over_batches.sums(loss, predictions, targets, count)

    def _trial_loss(self, batch: tuple[Any, Any]) -> Tensor:
        """Call a copy of the loss, because it may keep statistics of its inputs."""
        other = copy(self)
        other._loss = deepcopy(self._loss)
        return other.loss(*batch)

    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        others = {} if self.scored_as is None else self.scored_as.scores(sums)
        return others | {"loss": self._over_batches.mean(sums)}


def _moved(loss: nn.Module | partial[Tensor], device: torch.device) -> LossFunction:
    """Move a module, or the tensors among a function's arguments, such as class weights."""
    if isinstance(loss, nn.Module):
        return loss.to(device)
    args, keywords = tree_map_only(Tensor, lambda each: each.to(device), (loss.args, loss.keywords))
    return partial(loss.func, *args, **keywords)


def _device_of(*batches: Any) -> torch.device:
    return _first_tensor(batches).device


def _first_tensor(batch: Any) -> Tensor:
    return next(leaf for leaf in tree_leaves(batch) if isinstance(leaf, Tensor))
