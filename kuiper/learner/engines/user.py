"""The engines of jobs with the user's `train_step` or `local_update`. See `kuiper.learner.engines.builtin`."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import numpy as np
import torch

from kuiper import random
from kuiper._base.score.undefined import warn_once
from kuiper.boundary.functions import in_exchange
from kuiper.boundary.guard import WeightGuard
from kuiper.errors import JobFailed, SpecError
from kuiper.learner.batches import Batches
from kuiper.learner.engines.builtin import Sequential, first_pass, join, on_cpu
from kuiper.learner.engines.changes import Changes
from kuiper.learner.engines.training import Columns, LocalTraining, utilities
from kuiper.learner.flat import FlatModel
from kuiper.learner.user_code.given_optimizer import GivenOptimizer
from kuiper.learner.user_code.round_batches import RoundBatches
from kuiper.learner.user_code.steps import UserStep, UserUpdate, autocast
from kuiper.optim._nested import load_snapshot, snapshot
from kuiper.optim.layout import shaped_views
from kuiper.tasks._own_step import StepTask

_RATE_IS_RESET = (
    "local_update has changed the lr of `optimizer`, but each call starts at the spec's rate again; to make the "
    "change last, use `schedule`, or set lr in every call before the first step"
)
_KEPT_RATE_WINS = (
    "local_update keeps `optimizer`, its state or a scheduler and changes its rate, which replaces that of the spec's "
    "`schedule`, `fine_tune_lr` or `lr_scale`; use only one of them"
)
_GROUP_IS_RESET = (
    "local_update has added a parameter group to `optimizer`, but the next call gets neither that group nor its state, "
    "such as momentum; to keep them, give these parameters an optimizer of your own"
)
_REPORT_IS_UNDONE = (
    "local_update has stepped `optimizer` before the last exchange, and that training is undone; to keep it, save the "
    "weights in `state` and load them in the last exchange. Steps of an optimizer of your own give no such warning"
)


class StepEngine(Sequential):
    """Computes each gradient with the user's `train_step`. The step may write to the weights while it runs."""

    def __init__(self, model: FlatModel, batches: Batches, step: UserStep) -> None:
        super().__init__(model, batches)
        self._step, self._guard = step, WeightGuard()

    def gradients(self, thetas: torch.Tensor, nodes: np.ndarray, number: int, rows: torch.Tensor) -> np.ndarray:
        model, losses = self.model, []
        overwritten = thetas.data_ptr() == model.theta.data_ptr()
        thetas = thetas.clone() if overwritten else thetas
        is_shared, in_place = thetas.dim() == 1, False
        for index, [batch] in enumerate(self._walks(nodes, range(number, number + 1))):
            if self._step.inner is not None and "global_model" in self._step.facts.takes:
                model.load(self._step.inner.received)
                self._step.freeze_global_model()
                in_place = False
            theta = thetas if is_shared else thetas[index]
            if not in_place:
                model.theta.copy_(theta)
            loss, gradients = model.gradients(*batch)
            if self._guard.has_moved(model.theta, theta, as_last_time=in_place):
                raise self._moved(theta)
            in_place = is_shared and self._guard.found_same_bits
            join(gradients, rows[index])
            losses.append(loss)
        if overwritten:
            model.theta.copy_(thetas if thetas.dim() == 1 else thetas[0])
        return on_cpu(losses)

    def _moved(self, theta: torch.Tensor) -> JobFailed:
        model = self.model
        before = model.unflatten(theta)
        name, _ = max(zip(model.trainable, model.parts, strict=True), key=lambda at: torch.dist(at[1], before[at[0]]))
        return JobFailed(
            f"it changed the weights of {name}, and a gradient cannot carry that change",
            "restore them before it returns, or write the method as a `local_update`",
            key="train_step",
        )

    def _at_node(self, node: int, numbers: range, follows: bool) -> AbstractContextManager[dict[str, Any]]:
        self.model.reset_statistics()
        return self._step.at_node(node, self._step_of(numbers), self.batches, follows)

    def _step_of(self, numbers: range) -> int:
        return numbers.start if self._step.inner is not None else (numbers.start - 1) // len(numbers) + 1


class UpdateEngine(StepEngine):
    """Trains each node with the user's `local_update`."""

    _step: UserUpdate

    def __init__(self, model: FlatModel, batches: Batches, step: UserUpdate) -> None:
        super().__init__(model, batches, step)
        self.changes = Changes(model)

    def gradients(self, thetas: torch.Tensor, nodes: np.ndarray, number: int, rows: torch.Tensor) -> np.ndarray:
        raise SpecError(
            "the algorithm asks for a gradient, and this function gives a change of the weights",
            "write the method as a `train_step`, or choose an algorithm that trains locally, such as fedavg",
            key="local_update",
        )

    def updates(
        self, theta: torch.Tensor, nodes: np.ndarray, numbers: range, training: LocalTraining, rows: torch.Tensor
    ) -> Columns:
        model, losses = self.model, []
        theta = theta.clone() if theta.data_ptr() == model.theta.data_ptr() else theta
        model.train_mode()
        purpose = in_exchange("dropout", model.messages.exchange)
        keys = random.keys(self.batches.seed, purpose, nodes, numbers[0]).tolist()
        for index, node in enumerate(nodes.tolist()):
            first = theta if theta.dim() == 1 else theta[index]
            self.changes.load(first)
            model.seed(keys[index])
            batches = RoundBatches.of_node(self.batches, node, self._step_of(numbers), numbers)
            with self._at_node(node, numbers, follows=index > 0) as kept:
                losses.append(self._train_node(node, batches, first, training, index, kept))
                self.changes.read_back()
            self.changes.deliver(first, rows[index])
        columns, samples = {"loss": on_cpu(losses)}, first_pass(self.batches, nodes, numbers)
        if not training.utility:
            return columns
        return columns | {"utility": utilities(samples * columns["loss"] ** 2, samples)}

    def _train_node(
        self,
        node: int,
        batches: RoundBatches,
        first: torch.Tensor,
        training: LocalTraining,
        index: int,
        kept: dict[str, Any],
    ) -> torch.Tensor:
        own, has_changed = self._step, lambda: self._has_changed(first)
        scales = [training.lr_scale * each for each in (own.inner.lr_scales if own.inner else [1.0])]
        adjusts = not training.plain or own.max_norm is not None or len(set(scales)) > 1
        if "optimizer" not in own.facts.takes:
            if adjusts:
                raise _not_applied("it takes no `optimizer`")
            return own.update(batches, None, has_changed)
        given = own.given_optimizer()
        optimizer, rates = given.optimizer, given.rates
        if "optimizer" in kept:
            load_snapshot(optimizer, kept["optimizer"])
        steps, add_terms = 0, self._terms(first, training, index) if adjusts else None

        def before_step(stepping: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
            nonlocal steps
            rates.read_factors()
            is_reset = not steps and not rates.are_changed and optimizer.param_groups[0]["lr"] is unassigned
            if is_reset and own.changed_rate.get(node) and given.continued is None:
                warn_once(self, "lr", _RATE_IS_RESET)
            if len(scales) > 1 and not rates.are_replaced:
                rates.set(scales[min(steps, len(scales) - 1)])
            steps += 1
            if any(map(callable, (*args, *kwargs.values()))) and (own.max_norm is not None or not training.plain):
                raise _not_applied("it passes a closure to `optimizer.step`")
            if add_terms is not None:
                unscale(stepping)
                add_terms()

        rates.set(scales[0])
        rates.rebase(1.0, scales[0])
        given.before_step, unassigned = before_step, optimizer.param_groups[0]["lr"]
        loss = own.update(batches, given, has_changed)
        if rates.are_replaced and set(scales) != {1.0}:
            warn_once(self, "scheduler", _KEPT_RATE_WINS)
        if self.model.messages.is_report:  # Neither the weights nor the optimizer's state are kept.
            if steps:
                warn_once(self, "report", _REPORT_IS_UNDONE)
            return loss
        if adjusts and not steps and self._has_changed(first):  # A GradScaler skips the steps that overflow.
            raise _not_applied("it did not call `optimizer.step()`")
        if own.keeps_optimizer:
            rates.read_factors()
            rates.rebase(scales[0], 1.0)
            kept["optimizer"] = snapshot(optimizer, rates.groups)
            own.changed_rate[node] = rates.are_changed and given.continued is None
            self._report_reset_groups(given, kept)
        return loss

    def _report_reset_groups(self, given: GivenOptimizer, kept: dict[str, Any]) -> None:
        """Warn if a call lacks a group that the last one added, or the state of such a group."""
        added, before = given.optimizer.param_groups[given.rates.groups :], kept.pop("added_groups", 0)
        has_state = any(given.optimizer.state.get(each) for group in added for each in group["params"])
        if before and (has_state or len(added) < before):
            warn_once(self, "group", _GROUP_IS_RESET)
        if added:
            kept["added_groups"] = len(added)

    def _has_changed(self, first: torch.Tensor) -> bool:
        """Return True if a trainable parameter differs from its value in the flat model `first`."""
        model = self.model
        before = shaped_views(first, {name: model.slices[name] for name in model.trainable})
        return not all(torch.equal(each, before[name].to(each.dtype)) for name, each in model.trainable.items())

    def _terms(self, first: torch.Tensor, training: LocalTraining, index: int) -> Callable[[], None]:
        """Return a function that adds the algorithm's terms to the gradients, and clips them."""
        model, max_norm = self.model, self._step.max_norm
        slices = {name: model.slices[name] for name in model.trainable}
        anchors = shaped_views(first, slices) if training.mu else {}
        if training.private is not None:
            anchors = {name: each for name, each in anchors.items() if slices[name][0] not in training.private}
        offsets = {} if training.offsets is None else shaped_views(training.offsets[index], slices)

        @torch.no_grad()
        def add() -> None:
            for name, parameter in model.trainable.items():
                if parameter.grad is not None and name in anchors:
                    parameter.grad += (parameter - anchors[name]).mul_(training.mu)
                if parameter.grad is not None and name in offsets:
                    parameter.grad += offsets[name]
            if max_norm is not None:
                torch.nn.utils.clip_grad_norm_(model.trainable.values(), max_norm)

        return add


@torch.no_grad()
def unscale(optimizer: Any) -> None:
    """Divide the gradients by the loss scale, which a GradScaler otherwise leaves to a fused optimizer's kernel."""
    if (scale := getattr(optimizer, "grad_scale", None)) is not None:
        for parameter in (each for group in optimizer.param_groups for each in group["params"]):
            if parameter.grad is not None:
                parameter.grad /= scale
        optimizer.grad_scale = None


def plain_steps(
    model: FlatModel, batches: Batches, theta: torch.Tensor, node: int, steps: int, lr_scale: float
) -> torch.Tensor:
    """Return the model (d,) after steps of the spec's optimizer on the task's loss, in a job with a `local_update`."""
    own, task = model.step, model.task.scored_as if isinstance(model.task, StepTask) else None
    assert isinstance(own, UserUpdate) and task is not None
    model.load(theta)
    model.train_mode()
    model.seed(int(random.keys(batches.seed, "dropout", node, 1)))
    optimizer = own.make_optimizer(model.module)
    for group in optimizer.param_groups:
        group["lr"] *= lr_scale
    for inputs, targets in next(batches.walks(np.array([node]), range(1, steps + 1))):
        with autocast(theta.device, model.precision):
            loss = task.loss(task.forward(model.module, inputs), targets)
        loss.backward()
        if own.max_norm is not None:
            torch.nn.utils.clip_grad_norm_(model.trainable.values(), own.max_norm)
        optimizer.step()
        model.module.zero_grad()
    model.read_back()
    return model.theta.clone()


def _not_applied(reason: str) -> SpecError:
    return SpecError(
        f"{reason}, so kuiper cannot apply the algorithm's terms, clipping or the schedule",
        "take the argument `optimizer` and call `optimizer.step()` without a closure, or apply them yourself",
        key="local_update",
    )
