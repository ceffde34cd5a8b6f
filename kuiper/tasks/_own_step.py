"""The scores of a job whose loss is computed by the user's own function."""

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.utils._pytree import tree_map_only

from kuiper._base.user_code import REMEDY, suggest
from kuiper.data import IGNORED
from kuiper.data.layout import ids_equal_to_labels
from kuiper.data.source import cloned
from kuiper.data.whole_batch import model_inputs, whole_batch
from kuiper.errors import SpecError
from kuiper.tasks.calling import Substituted, call_module
from kuiper.tasks.classification import Classification
from kuiper.tasks.custom import Custom
from kuiper.tasks.ignored_targets import ClassTask, LossTerms
from kuiper.tasks.language import Language, counted_targets
from kuiper.tasks.set_loss import LossOverBatches
from kuiper.tasks.shared_forward import SharedForward
from kuiper.tasks.task import Task

Forward = Callable[[nn.Module, Any], Any]
"""A function of the module and a whole batch."""


class NoTestLoss(SpecError):
    """The user's step computes gradients itself, so it cannot run in an evaluation."""


class _Call:
    """A module and its inputs. The module is only called if a metric asks for its predictions."""

    def __init__(self, module: nn.Module, inputs: Any, predictions: Callable[[Any], Tensor]) -> None:
        self.module, self.inputs, self._predictions = module, inputs, predictions
        self.outputs: Any = None

    @property
    def logits(self) -> Tensor:
        if self.outputs is None:
            self.outputs = call_module(self.module, cloned(self.inputs))  # The step needs them unchanged.
        return self._predictions(self.outputs)


class StepTask(Task):
    """Scores a model by the loss of the user's step, and by the metrics of another task.

    Args:
        test_loss: returns the step's loss; None if the user's `evaluate` replaces it.
        scored_as: a task that adds its metrics, such as accuracy.
        outputs: returns the model's outputs where `forward` needs the targets too; None calls it on the inputs.
        context: see `SharedForward`.
    """

    def __init__(
        self, test_loss: Forward | None, scored_as: Task | None, outputs: Forward | None = None, context: Any = None
    ) -> None:
        self._test_loss, self.scored_as, self._outputs = test_loss, scored_as, outputs
        self.scores_nothing = test_loss is None and scored_as is None
        self._shifts = False
        self._ignored: set[int] = set()
        self._shared = SharedForward(context)
        self._over_batches = LossOverBatches(scored_as)
        self.leading = Custom.leading if scored_as is None else scored_as.leading

    def forward(self, module: nn.Module, inputs: Any) -> _Call:
        return _Call(module, inputs, self.predictions_in)

    @property
    def uses_outputs(self) -> bool:
        """True if scoring can reuse outputs of the model that were computed elsewhere, such as in a pool."""
        step_uses_them = self._test_loss is not None and self._shared.is_possible
        return self._outputs is None and (self.scored_as is not None or step_uses_them)

    def with_outputs(self, module: nn.Module, inputs: Any, outputs: Tensor) -> _Call:
        """Return the result of `forward` for a batch whose outputs are known."""
        call = self.forward(module, inputs)
        call.outputs = outputs
        return call

    def model_calls(self, has_metrics: bool) -> list[Callable[[nn.Module, Any, Any], Any]]:
        """Return the ways in which scoring calls the model, as functions of the module, inputs and targets."""
        calls: list[Callable[[nn.Module, Any, Any], Any]] = []
        if self.scored_as is not None or has_metrics:
            calls.append(lambda module, inputs, targets: self._predictions(self.forward(module, inputs), targets))
        if (test_loss := self._test_loss) is not None:
            calls.append(partial(self._call_step, test_loss))
        return calls

    def _call_step(self, test_loss: Forward, module: nn.Module, inputs: Any, targets: Any) -> None:
        with self._leaving_loss_to_task():
            test_loss(module, whole_batch(inputs, targets))

    @contextmanager
    def _leaving_loss_to_task(self) -> Iterator[None]:
        """End a `with` block if the step cannot give the test loss, and let the task give it from then on."""
        try:
            yield
        except NoTestLoss:
            if self.scored_as is None:
                raise
            if self._test_loss is not None:
                logging.getLogger("kuiper.inferred").info("the test loss is the task's, as train_step calls backward()")
            self._test_loss = None

    def output_shape(self, targets: Tensor, classes: int) -> tuple[int, ...]:
        return () if self.scored_as is None else self.scored_as.output_shape(targets, classes)

    def check(self, outputs: Any, targets: Any, classes: int) -> None:
        if self.scored_as is None:
            return

        def predict(inputs: Any) -> Tensor:
            return self._predictions(self.forward(outputs.module, inputs), targets)

        with LossTerms() as terms:
            with _suggesting_no_task():
                self.scored_as.check(predict(outputs.inputs), targets, classes)
            if isinstance(self.scored_as, Language) and self._test_loss is not None:
                self._call_step(self._test_loss, outputs.module, *cloned((outputs.inputs, targets)))
        self._ignored.update(*terms.indices.values())
        self._shifts = has_unshifted_labels(predict, outputs.inputs, targets)

    def losses(self, outputs: Any, targets: Any) -> Tensor:
        raise SpecError("it gives the loss of a batch, not that of each sample", "use the batch loss", key="train_step")

    def sums(self, outputs: Any, targets: Any) -> dict[str, Any]:
        with self._leaving_loss_to_task():
            return self._sums(outputs, targets)
        return self._sums(self.forward(outputs.module, outputs.inputs), targets)

    def _sums(self, outputs: Any, targets: Any) -> dict[str, Any]:
        sums: dict[str, Any] = {}
        loss = self._loss_with_predictions(outputs, targets)
        logits = scored = None
        if self.scored_as is not None:
            logits, scored = self._predictions(outputs, targets), self.scored_targets(targets)
            if isinstance(self.scored_as, Language):
                ignored = (scored < 0) | torch.isin(scored, scored.new_tensor(list(self._ignored)))
                scored = self._counted(outputs, targets, scored.masked_fill(ignored, IGNORED))
            elif isinstance(self.scored_as, Classification) and self.scored_as.unknown_labels(scored, logits.shape[1]):
                scored = scored.where(scored >= 0, self._counted(outputs, targets, scored))
            sums = self.scored_as.sums(logits, scored)
        if self._test_loss is not None:
            batch = whole_batch(*cloned((outputs.inputs, targets)))
            count = len(targets) if isinstance(targets, Tensor | list) else _samples(batch)
            loss = self._test_loss(outputs.module, batch) if loss is None else loss
            self._over_batches.learn(partial(self._part_loss, outputs.module), (outputs.inputs, targets), count)
            sums |= self._over_batches.sums(float(loss), logits, scored, count)
        return sums

    def _part_loss(self, module: nn.Module, part: Any) -> Any:
        return self._test_loss and self._test_loss(module, whole_batch(*cloned(part)))

    def _loss_with_predictions(self, call: _Call, targets: Any) -> Tensor | None:
        """Return the step's loss and give the call its outputs, if one forward pass may serve both."""
        test_loss, inputs = self._test_loss, model_inputs(call.inputs)
        needs_outputs = self.scored_as is not None or call.outputs is not None
        if test_loss is None or not needs_outputs or self._outputs or isinstance(self.scored_as, Language):
            return None
        if (
            not self._shared.is_possible
            or type(inputs) is not Tensor
            or isinstance(call.module, torch.jit.ScriptModule)
        ):
            return None
        call.outputs, loss = self._shared.run(
            call.module,
            inputs,
            lambda: test_loss(call.module, whole_batch(*cloned((call.inputs, targets)))),
            self.predictions_in if self.scored_as is not None else lambda outputs: outputs,
            call.outputs,
        )
        return loss

    def scores(self, sums: Mapping[str, Any]) -> dict[str, float]:
        scores = {} if self.scored_as is None else self.scored_as.scores(sums)
        return scores if self._test_loss is None else scores | {"loss": self._over_batches.mean(sums)}

    def scored_targets(self, targets: Any) -> Any:
        """Return the targets that predictions are compared with."""
        return functional.pad(targets[:, 1:], (0, 1), value=IGNORED) if self._shifts else targets

    def _counted(self, call: _Call, targets: Any, scored: Tensor) -> Tensor:
        """Return the scored targets with `IGNORED` where the step's loss leaves them out."""
        test_loss, batch = self._test_loss, whole_batch(*cloned((call.inputs, targets)))
        if test_loss is None or self._outputs is not None:
            return scored

        def loss(outputs: Any, _: Tensor) -> Tensor:
            return test_loss(cast(nn.Module, Substituted(call.module, lambda *_, **__: outputs)), batch)

        with suppress(RuntimeError, ValueError, IndexError):  # The step calls the model on inputs of another shape.
            return counted_targets(loss, call.outputs, scored, call.logits)
        return scored

    def _predictions(self, call: _Call, targets: Any) -> Tensor:
        if self._outputs is not None:
            call.outputs = self._outputs(call.module, whole_batch(*cloned((call.inputs, targets))))
        return call.logits


@contextmanager
def _suggesting_no_task() -> Iterator[None]:
    """Name the remedy for a model that predicts something else than the targets, such as an autoencoder."""
    remedy = "if the model does not predict the dataset's targets, write `task: custom`"
    try:
        yield
    except SpecError as error:
        raise SpecError(error.reason, f"{remedy}; otherwise, {error.remedy}", key=error.key) from error
    except Exception as error:
        suggest(error, f"{remedy}; otherwise, {REMEDY}")
        raise


def following_training(task: Task) -> AbstractContextManager[None]:
    """Return a context for the first calls of a step, which show the targets that its loss ignores."""
    if isinstance(task, StepTask) and isinstance(task.scored_as, ClassTask):
        return task.scored_as.following_loss()
    return nullcontext()


def has_unshifted_labels(predict: Callable[[Any], Tensor], inputs: Any, targets: Any) -> bool:
    """Return True if a causal model's labels equal its input ids, which is the convention of Hugging Face's models.

    Args:
        predict: returns the logits (B, L, V) of inputs, in eval mode.
    """
    if (ids := ids_equal_to_labels(inputs, targets)) is None:
        return False
    other = ids.clone()
    lowest = ids.min() if ids.min() < ids.max() else 0  # All ids of a synthetic batch are 1.
    other[:, -1] = torch.where(ids[:, -1] == ids.max(), lowest, ids.max())
    before, after = predict(inputs), predict(tree_map_only(Tensor, lambda one: other if one is ids else one, inputs))
    return before.shape[:2] == targets.shape and torch.allclose(before[:, :-1], after[:, :-1], atol=1e-6)


def _samples(batch: Any) -> int:
    """Return the size of a batch: the length of its first item, a tensor or a list of samples."""
    first = next(iter(batch.values() if isinstance(batch, Mapping) else batch))
    return _samples(first) if isinstance(first, Mapping) else len(first)
