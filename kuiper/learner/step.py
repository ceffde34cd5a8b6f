"""The interface of a training step, as implemented for the task's loss. The user's steps are in `user_code`."""

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Protocol

import numpy as np
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

from kuiper._base.scoped import assigned
from kuiper.boundary.facts import StepFacts, Work
from kuiper.learner.node_states import NodeStates
from kuiper.learner.tally import Tally
from kuiper.tasks import Task
from kuiper.tasks.accumulation import weighted


class Model(Protocol):
    """The part of a `FlatModel` that a step uses."""

    module: nn.Module
    task: Task
    accumulation: int

    def forward(self, inputs: Any) -> Any: ...

    def reattach(self) -> None: ...


@dataclass(frozen=True)
class InnerSteps:
    """Steps of the job that nodes take between two messages, as in DiLoCo.

    Attributes:
        received: (d,) the weights that the nodes last received.
        lr_scales: the factor of the learning rate in each step.
    """

    received: Tensor
    lr_scales: Sequence[float]


class Step:
    """Turns a batch into gradients with the task's loss, and keeps nothing. Only this step has fast paths.

    Attributes:
        facts: replaced once, by the trial.
        inner: the steps in progress, within `taking`.
    """

    facts = StepFacts()
    inner: InnerSteps | None = None

    @cached_property
    def tally(self) -> Tally:
        return Tally()

    @property
    def states(self) -> NodeStates | None:
        """The store of what nodes keep between calls; None if they keep nothing."""
        return None

    @property
    def reads_statistics(self) -> str:
        """A BatchNorm layer without running statistics that any call so far has run in eval mode, or ""."""
        return ""

    def bind(self, module: nn.Module, classes: int, watch: bool = False) -> None:
        """Attach the module, in its training modes. With `watch`, keep `reads_statistics` up to date."""

    def trial(self, model: Model, inputs: Any, targets: Any, classes: int) -> Tensor:
        """Make a node's first calls, note the `facts` and return the loss. The caller restores the module."""
        outputs = model.forward(inputs)
        model.task.check(outputs, targets, classes)
        return model.task.loss(outputs, targets)

    def late_trial(self, inputs: Any, targets: Any) -> None:
        """Make more calls, up to one after a warm-up, if they can differ. The caller restores the module's tensors."""

    def backward(
        self, model: Model, inputs: Any, targets: Any, each: list[Tensor] | None, weight: Tensor | None = None
    ) -> Tensor:
        """Add the gradients of a batch to `.grad`, and return its loss. `each` gets the losses of its samples."""
        outputs = model.forward(inputs)
        loss = weighted(model.task.loss(outputs, targets), weight)
        if each is not None:
            each.append(model.task.losses(tree_map_only(Tensor, Tensor.detach, outputs), targets))
        (loss if model.accumulation == 1 else loss / model.accumulation).backward()
        return loss.detach()

    def take_numbers(self, nodes: np.ndarray, late: bool = False) -> dict[str, np.ndarray]:
        """Return each node's mean (k,) of `facts.numbers` since they were last taken; NaN where there is none.

        Args:
            late: True to return the numbers that the trial has not seen too, instead of warning of them.
        """
        return {}

    def take_work(self, node: int) -> Work:
        """Return the work of a node's last call, and forget it."""
        return Work()

    def keep_optimizer(self, keeps: bool) -> None:
        """Let nodes continue with the state of the optimizer that the step gets, or begin anew in each call."""

    def without_state(self, is_trial: bool = True, copying: Sequence[int] = ()) -> AbstractContextManager[None]:
        """Return a context whose calls start without state, and keep neither their state nor their numbers.

        Args:
            copying: nodes that start from a copy of their state instead. No others may be called then.
        """
        return nullcontext()

    def user_objects(self) -> dict[str, Any]:
        """Return the user's functions and objects that the step calls, by spec key."""
        return {}

    def lend(self, nodes: Sequence[int]) -> Any:
        """Return what a forked copy of this step needs to continue with some nodes."""
        return self.inner

    def borrow(self, lent: Any) -> None:
        """In such a copy, continue from the result of `lend`."""
        self.inner = lent

    def give_back(self) -> Any:
        """In such a copy, return what the calls since `borrow` have changed."""

    def take_back(self, changes: Any) -> None:
        """Apply the result of `give_back`."""

    def taking(self, inner: InnerSteps) -> AbstractContextManager[None]:
        """Make the batches within a `with` block these inner steps."""
        return assigned(self, inner=inner)
