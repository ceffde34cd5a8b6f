"""A plain PyTorch loop over a job's objects, as the reference of the self-check."""

import copy
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy
from torch.utils._pytree import tree_map_only

from kuiper import random, registry
from kuiper._base.kernel_settings import exact_kernels
from kuiper._base.tensors import DerivedWeights, in_eval_mode, named_tensors
from kuiper.boundary.links import find_links, restore_links
from kuiper.boundary.objects import Objects
from kuiper.boundary.sandbox import Flags, sandbox
from kuiper.boundary.seeding import seed_with_gpu
from kuiper.boundary.state import replace_tensors
from kuiper.data.source import Batch, to_device
from kuiper.data.whole_batch import whole_batch
from kuiper.learner import Batches
from kuiper.learner.engines.user import unscale
from kuiper.learner.flat import micro_batches
from kuiper.learner.module.probe import eager
from kuiper.learner.module.recurrent import keep_out_of_autocast
from kuiper.learner.module.tensors import TrainingModes
from kuiper.learner.user_code.given_optimizer import GivenOptimizer
from kuiper.learner.user_code.global_model import frozen_copy
from kuiper.learner.user_code.round_batches import RoundBatches
from kuiper.learner.user_code.steps import UserUpdate, autocast
from kuiper.optim._nested import load_snapshot, snapshot
from kuiper.runtime.build.model import uses_channels_last
from kuiper.runtime.build.settings import Settings
from kuiper.runtime.build.torch_objects import is_torch_optimizer, plain_optimizers
from kuiper.runtime.build.user_code import UserCode
from kuiper.runtime.checks.score_check import Scored, Scores, plainly
from kuiper.tasks._own_step import following_training
from kuiper.tasks.accumulation import weighted, with_weights
from kuiper.tasks.calling import call_module

STEPS = 3
_NUDGE = 4
"""Units in the last place by which a nudge moves each weight."""


def numbers_of(call: int, batches_per_call: int) -> range:
    """Return the numbers of the batches of a step or round, both from 1."""
    return range((call - 1) * batches_per_call + 1, call * batches_per_call + 1)


def plain_loop(
    settings: Settings,
    code: UserCode,
    module: nn.Module,
    batches: Batches,
    *,
    node: int,
    calls: int,
    batches_per_call: int,
    like: Scored,
    nudge: int = 0,
) -> tuple[dict[str, Tensor], Scores]:
    """Train a new module on a node's first batches.

    Args:
        code: the user's objects, which nothing else has used.
        batches_per_call: of a `local_update`; otherwise 1.
        like: the result of the same steps through kuiper.
        nudge: 1 or -1 to disturb the initial weights as much as rounding does, in opposite directions.

    Returns:
        The parameters and buffers that `like` has, on the CPU, and the scores of its weights in this module.
    """
    _move_to_device(settings, module, batches)
    with eager(), exact_kernels(batches.device), restoring(module):
        loop = _Loop(settings, code, module, batches, node)
        for parameter in loop.trainable.values() if nudge else ():
            parameter.detach().mul_(1 + nudge * _NUDGE * torch.finfo(parameter.dtype).eps * torch.randn_like(parameter))
        layers = [module.get_submodule(name) for name in like.reestimated]
        loop.unkept = [(each, each.clone()) for layer in layers for each in layer.buffers()]
        counts = {name: each.clone() for name, each in module.named_buffers() if name.endswith("num_batches_tracked")}
        objects = loop.objects = step.calls.snapshot(module) if (step := code.step) else None
        for number in range(1, calls + 1):
            with following_training(code.task):
                loop.step(number, numbers_of(number, batches_per_call))
            if objects and step and (number == calls or step.first_round_only):
                objects.restore()  # The server scores a module of its own.
        tensors = named_tensors(module)
        trained = {name: tensors[name].detach().to("cpu", torch.float32, copy=True) for name in like.weights}
        for name, initial in counts.items():  # No node sends them.
            tensors[name].copy_(initial)
        return trained, plainly(code, module, like) if like.scores else {}


def _move_to_device(settings: Settings, module: nn.Module, batches: Batches) -> None:
    """Initialize lazy layers on the CPU, and give the module the device and the memory format of the job's model."""
    if any(map(is_lazy, named_tensors(module).values())):
        flags = Flags(module)
        with torch.no_grad():
            call_module(in_eval_mode(module), to_device(batches.data.example[0], "cpu"))
        flags.restore()
    module.to(batches.device)
    if settings.conf["precision"] != "float32":
        keep_out_of_autocast(module, on_gpu=batches.device.type != "cpu")
    if uses_channels_last(settings, module, batches.device):
        module.to(memory_format=torch.channels_last)


def restoring(module: nn.Module) -> AbstractContextManager[None]:
    """Return a context that undoes training. The user's function may return the same module again."""
    return sandbox(module, caches=True, device="cpu")


class _Loop:
    def __init__(self, settings: Settings, code: UserCode, module: nn.Module, batches: Batches, node: int) -> None:
        TrainingModes(module)
        self.trainable = {name: each for name, each in module.named_parameters() if each.requires_grad}
        self._conf, self._allow = settings.conf, settings.allow
        self._code, self._step = code, code.step
        self._module, self._batches, self._node = module, batches, node
        self._updates = self._step is not None and self._step.facts.gives_update
        self._in_one_round = registry.is_federated(self._conf) and not self._updates
        self._optimizers: list[torch.optim.Optimizer] = []
        self._groups = 0  # of the optimizer, before a `local_update` adds any
        self.unkept: list[tuple[Tensor, Tensor]] = []
        """Buffers that a node does not keep between its steps or rounds, with their initial values."""
        self.objects: Objects | None = None
        self._arguments: dict[str, Any] = {}
        self._loaders: dict[int, RoundBatches] = {}

    def step(self, number: int, numbers: range) -> None:
        self._module.zero_grad()
        DerivedWeights(self._module).recompute(with_grad=not self._updates)
        if self._updates:
            self._begin(number, numbers.start)
            batches = RoundBatches.of_node(self._batches, self._node, number, numbers)
            before = [(each, each.detach().clone()) for each in self.trainable.values() if each.dtype == torch.float32]
            self._call(batches.in_loader_of(self._node, self._loaders))
            for parameter, start in before:  # A server adds the update, and FedALA tests for that rounding.
                parameter.data.copy_(parameter.data - start + start)
            return
        [batch], count = next(self._batches.walks(np.array([self._node]), numbers)), self._conf["grad_accumulation"]
        if number == 1 or not self._in_one_round:
            self._begin(number, number)
        for part, weight in (
            [(batch, None)] if count == 1 else with_weights(self._code.task, micro_batches(batch, count))
        ):
            self._backward(part, weight)
        for parameter in self.trainable.values():
            if parameter.grad is None and self._conf["unused_parameters"] == "zero":
                parameter.grad = torch.zeros_like(parameter)
            if parameter.grad is not None:
                sparse = any(isinstance(each, torch.optim.SparseAdam) for each in self._optimizers)
                parameter.grad = (parameter.grad if sparse else parameter.grad.to_dense()) / count
        self._clip()
        for optimizer in self._optimizers:
            optimizer.step()
        for parameter in () if self._optimizers else self.trainable.values():  # torch.optim takes seconds to import
            if parameter.grad is not None:
                parameter.detach().sub_(parameter.grad, alpha=self._conf["optimizer"]["lr"])

    def _begin(self, step: int, first_batch: int) -> None:
        """Begin a step or a round: build what the node gets anew, and seed the generators."""
        own, group = self._step, self._conf["optimizer"]
        needed = "optimizer" in own.facts.takes if own and self._updates else is_torch_optimizer(group)
        is_new, earlier = step == 1 or registry.is_federated(self._conf), self._optimizers
        if needed and (is_new or (self._updates and len(earlier[0].param_groups) > self._groups)):
            self._optimizers = plain_optimizers(group, self._allow, self._module)
            self._arguments["optimizer"] = self._optimizers[0]
            if not is_new:
                load_snapshot(self._optimizers[0], snapshot(earlier[0], self._groups))
        for buffer, initial in self.unkept:
            buffer.copy_(initial)
        if own and own.first_round_only:
            self._arguments |= own.calls.arguments(own.function, self._node, 1, {}, self._batches)
        elif own:
            self._arguments |= own.calls.arguments(own.function, self._node, step, self._arguments, self._batches)
        if own and "global_model" in own.facts.takes:
            self._arguments["global_model"] = frozen_copy(self._module)
        key = int(random.keys(self._batches.seed, "dropout", self._node, first_batch))
        seed_with_gpu(key)

    def _backward(self, batch: Batch, weight: Tensor | None) -> None:
        if self._step is not None:
            earlier = {each: each.grad for each in self.trainable.values() if each.grad is not None}
            self._module.zero_grad()
            self._call(whole_batch(*batch))
            for parameter, gradient in earlier.items():
                parameter.grad = gradient if parameter.grad is None else gradient + parameter.grad
            return
        with autocast(self._batches.device, getattr(torch, self._conf["precision"])):
            outputs = self._code.task.forward(self._module, batch[0])
        if self._conf["precision"] != "float32":
            outputs = tree_map_only(Tensor, lambda each: each.float() if each.is_floating_point() else each, outputs)
        weighted(self._code.task.loss(outputs, batch[1]), weight).backward()

    def _call(self, given: Any) -> None:
        assert self._step is not None
        flags = Flags(self._module)
        with autocast(self._batches.device, getattr(torch, self._conf["precision"])), self._giving_optimizer():
            result = self._step.function.call(self._module, given, **self._arguments)
        loss = result.get("loss") if isinstance(result, Mapping) else result
        if not self._updates and isinstance(loss, Tensor) and loss.requires_grad:
            self._module.zero_grad()
            loss.backward()
        flags.restore()
        state = replace_tensors(self._arguments["state"], lambda each: each.detach() if each.grad_fn else each)
        if state and self.objects is not None:
            links = find_links(state, self.objects, self.objects.roots.values())
            state.update(copy.deepcopy(state))
            restore_links(state, links)

    def _giving_optimizer(self) -> AbstractContextManager[Any]:
        if not (isinstance(step := self._step, UserUpdate) and self._optimizers):
            return nullcontext()
        given = GivenOptimizer(self._optimizers[0], partial(step.calls.optimizers, self._module), step.keeping)
        given.before_step, self._groups = self._before_step, given.rates.groups
        return given.calling()

    def _before_step(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        unscale(optimizer)
        self._clip()

    def _clip(self) -> None:
        if max_norm := self._conf["clip_grad_norm"]:
            torch.nn.utils.clip_grad_norm_(self.trainable.values(), max_norm)
