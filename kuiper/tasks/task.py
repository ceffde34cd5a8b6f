"""The interface of a task: all that the rest of the code knows about what is learnt.

Letters: B samples of a batch.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from kuiper._base.score import Score
from kuiper.data.targets import KINDS, kind_of
from kuiper.errors import SpecError
from kuiper.tasks.calling import call_module, predictions
from kuiper.tasks.chain import Chain

Gradients = list[torch.Tensor]
"""By parameter, in the order of the module's own."""


class Task(ABC):
    """The loss, the loss of each sample, and the scores of a model's outputs at some targets.

    Attributes:
        leading: the score that plots, targets and `status` show.
    """

    leading: Score

    def forward(self, module: nn.Module, inputs: Any) -> Any:
        """Call the module on a batch, and return the outputs that the other methods take."""
        return call_module(module, inputs)

    def predictions_in(self, outputs: Any) -> torch.Tensor:
        """Return the predictions in a module's output. A job replaces this method to apply its key `predictions`."""
        return predictions(outputs)

    def check(self, outputs: Any, targets: Any, classes: int) -> None:  # noqa: B027
        """Raise SpecError if the outputs of a batch do not fit its targets. Called once, when a job is built."""

    def torch_loss_arguments(self, outputs: torch.Tensor, targets: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return outputs and targets in the shapes that the losses of `torch.nn` take."""
        return outputs, targets

    @abstractmethod
    def output_shape(self, targets: torch.Tensor, classes: int) -> tuple[int, ...]:
        """Return the shape of a model's output for one sample.

        Args:
            targets: (N, ...) of a dataset.
            classes: that the dataset has: classes, words, tags, or numbers to predict.

        Raises:
            SpecError: the targets are those of another task.
        """

    @abstractmethod
    def losses(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Return the loss (B,) of each sample of outputs (B, ...) at targets (B, ...)."""

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Return the mean loss () of a batch, which is trained on."""
        return self.losses(outputs, targets).mean()

    def loss_divisor(self, targets: Any) -> torch.Tensor | None:
        """Return the number () by which `loss` divides a batch's sum; None if it is unknown or the same for all."""
        return None

    def vmapped_loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """Return the same in operations that torch.func.vmap knows."""
        return self.loss(outputs, targets)

    @abstractmethod
    def sums(self, outputs: torch.Tensor, targets: torch.Tensor) -> dict[str, Any]:
        """Return numbers or tensors that add up over the parts of a set, for `scores`."""

    @abstractmethod
    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        """Return the scores of a set by name, `loss` and the leading one among them, from its sums."""

    def backpropagation(self, module: nn.Module) -> Chain | None:
        """Return the gradients of a module as written out; None leaves it to autograd."""
        return None


class PredictionTask(Task):
    """The base of the built-in tasks, which score one tensor of predictions.

    These tasks compute one loss in several equivalent ways. A subclass that redefines the loss does not inherit the
    other ways, so it is trained on its own definition.
    """

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        own = {name for name in _REDEFINABLE if not getattr(cls, name).__module__.startswith("kuiper.tasks.")}
        outdated = {"loss", "loss_divisor", "vmapped_loss", "backpropagation"} if own & {"losses", "loss"} else set()
        if "forward" in own:
            outdated.add("backpropagation")
        if own >= {"loss", "sums"}:  # No inherited method reads the outputs, so they may have any structure.
            outdated |= {"forward", "check"}
        for name in outdated - own:
            setattr(cls, name, getattr(Task, name))

    def forward(self, module: nn.Module, inputs: Any) -> Any:
        return self.predictions_in(call_module(module, inputs))

    def check(self, outputs: Any, targets: Any, classes: int) -> None:
        expected = (len(targets), *self.output_shape(targets, classes))
        found = tuple(outputs.shape)
        # A classifier may have more outputs than the data has classes.
        wider = not targets.is_floating_point() and found[:-1] == expected[:-1] and found[-1] > expected[-1] == classes
        if found != expected and not wider:
            raise SpecError(
                f"puts out shape {list(found)} for {expected[0]} samples of {classes} classes",
                f"let its output have shape {list(expected)}",
                key="model",
            )


_REDEFINABLE = ("forward", "check", "losses", "loss", "loss_divisor", "vmapped_loss", "backpropagation", "sums")
_TASKS_FOR = {
    "classes": "classification",
    "tokens": "language or segmentation",
    "numbers": "regression, tagging, or custom with your own `loss`",
    "nested": "custom, with your own `loss`",
}


def require_targets(task: str, targets: torch.Tensor, kind: str) -> None:
    """Raise SpecError unless a dataset's targets (N, ...) are of the kind that a task learns."""
    found = kind_of(targets)
    if found != kind:
        raise SpecError(
            f"{task} learns {KINDS[kind]}; the dataset has {KINDS[found]}",
            f"choose a task for these targets ({_TASKS_FOR[found]}), or another dataset",
            key="task",
        )
