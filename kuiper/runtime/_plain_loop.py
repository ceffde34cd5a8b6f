"""A plain PyTorch loop over a job's objects, as the reference of the self-check."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy
from torch.utils._pytree import tree_map_only

from kuiper import random, registry
from kuiper.data.seeding import seed_globals
from kuiper.data.source import Batch, to_device
from kuiper.data.whole_batch import whole_batch
from kuiper.learner import Batches
from kuiper.learner._own_code import LOCAL_UPDATE, autocast, frozen_copy
from kuiper.learner._own_engines import label_counts
from kuiper.learner.flat import _micro_batches
from kuiper.learner.probe import eager
from kuiper.learner.recurrent import keep_out_of_autocast
from kuiper.learner.tensors import TrainingModes, named_tensors
from kuiper.runtime.build import Builder
from kuiper.runtime.build_model import offered
from kuiper.runtime.torch_objects import is_torch_optimizer, plain_optimizers
from kuiper.tasks.calling import call_module

STEPS = 3
_NUDGE = 4
"""Units in the last place by which `nudged` moves each weight."""


def plain_loop(builder: Builder, batches: Batches, node: int, nudged: bool = False) -> dict[str, Tensor]:
    """Build the model, train it on a node's first batches, and return its trainable parameters on the CPU.

    Args:
        builder: whose objects nothing else has used.
        nudged: True to disturb the initial weights as much as rounding does.
    """
    data = batches.data
    module = builder.module(data.shape, data.classes, offered(data))
    if any(map(is_lazy, named_tensors(module).values())):
        with torch.no_grad(), restoring_modes(module):
            call_module(module.eval(), to_device(data.example[0], "cpu"))
    module.to(batches.device)
    if batches.device.type != "cpu" and builder.conf["precision"] != "float32":
        keep_out_of_autocast(module)
    if builder._channels_last:
        module.to(memory_format=torch.channels_last)  # type: ignore[call-overload]
    with eager(), restoring(module):
        loop = _Loop(builder, module, batches, node)
        for parameter in loop.trainable.values() if nudged else ():
            parameter.detach().mul_(1 + _NUDGE * torch.finfo(parameter.dtype).eps * torch.randn_like(parameter))
        for number in range(1, STEPS + 1):
            loop.step(number)
        return {name: each.detach().to("cpu", torch.float32, copy=True) for name, each in loop.trainable.items()}


@contextmanager
def restoring(module: nn.Module) -> Iterator[None]:
    """Undo the training of a `with` block. The user's function may return the same module again."""
    changing = [each for each in module.parameters() if each.requires_grad] + list(module.buffers())
    saved = [(each, each.detach().to("cpu", copy=True)) for each in changing]
    try:
        with restoring_modes(module):
            yield
    finally:
        module.zero_grad()
        for tensor, values in saved:
            tensor.data = values.to(tensor.device)


@contextmanager
def restoring_modes(module: nn.Module) -> Iterator[None]:
    """Restore the train and eval modes and `requires_grad` after a `with` block."""
    modes = [(layer, layer.training) for layer in module.modules()]
    flags = [(parameter, parameter.requires_grad) for parameter in module.parameters()]
    yield
    for layer, training in modes:
        layer.training = training
    for parameter, requires_grad in flags:
        parameter.requires_grad = requires_grad


class _Loop:
    def __init__(self, builder: Builder, module: nn.Module, batches: Batches, node: int) -> None:
        TrainingModes(module)
        self.trainable = {name: each for name, each in module.named_parameters() if each.requires_grad}
        self._builder, self._conf, self._own = builder, builder.conf, builder._own
        self._module, self._batches, self._node = module, batches, node
        self._updates = self._own is not None and self._own.key == LOCAL_UPDATE
        self._in_one_round = registry.unit(self._conf) == "round" and not self._updates
        self._optimizers: list[torch.optim.Optimizer] = []
        self._arguments: dict[str, Any] = {"node": node, "state": {}}

    def step(self, number: int) -> None:
        [batch] = next(self._batches.walks(np.array([self._node]), range(number, number + 1)))
        if number == 1 or not self._in_one_round:
            self._begin(number)
        self._module.zero_grad()
        if self._updates:
            self._call([whole_batch(*batch)])
            return
        count = self._conf["grad_accumulation"]
        for part in [batch] if count == 1 else _micro_batches(batch, count):
            self._backward(part)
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

    def _begin(self, step: int) -> None:
        """Begin a step or a round: build what the node gets anew, and seed the generators."""
        own, group = self._own, self._conf["optimizer"]
        needed = "optimizer" in own.takes if own and self._updates else is_torch_optimizer(group)
        if needed and (step == 1 or registry.unit(self._conf) == "round"):
            self._optimizers = plain_optimizers(group, self._builder.config["job"]["allow"], self._module)
            self._arguments["optimizer"] = self._optimizers[0]
            if self._updates:
                self._optimizers[0].register_step_pre_hook(lambda *_: self._clip())
        self._arguments["step"] = step
        if own and "global_model" in own.takes:
            self._arguments["global_model"] = frozen_copy(self._module)
        if own and "label_counts" in own.takes:
            self._arguments["label_counts"] = label_counts(self._batches, self._node).to(self._batches.device)
        key = int(random.keys(self._batches.seed, "dropout", self._node, step))
        seed_globals(key)
        random.key_torch(key)

    def _backward(self, batch: Batch) -> None:
        if self._own is not None:
            self._call(whole_batch(*batch))
            return
        with autocast(self._batches.device, getattr(torch, self._conf["precision"])):
            outputs = self._builder.task.forward(self._module, batch[0])
        if self._conf["precision"] != "float32":
            outputs = tree_map_only(Tensor, lambda each: each.float() if each.is_floating_point() else each, outputs)
        self._builder.task.loss(outputs, batch[1]).backward()

    def _call(self, given: Any) -> None:
        assert self._own is not None
        arguments = {name: self._arguments[name] for name in self._own.takes}
        with restoring_modes(self._module):
            with autocast(self._batches.device, getattr(torch, self._conf["precision"])):
                result = self._own.function(self._module, given, **arguments)
            loss = result.get("loss") if isinstance(result, Mapping) else result
            if not self._updates and isinstance(loss, Tensor) and loss.requires_grad:
                loss.backward()
        detached = tree_map_only(Tensor, lambda each: each.detach() if each.grad_fn else each, self._arguments["state"])
        self._arguments["state"] = copy.deepcopy(detached)

    def _clip(self) -> None:
        if max_norm := self._conf["clip_grad_norm"]:
            torch.nn.utils.clip_grad_norm_(self.trainable.values(), max_norm)
