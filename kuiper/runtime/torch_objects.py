"""A plain PyTorch loss, optimizer or scheduler that the spec names inline, adapted to kuiper's interfaces."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import torch

from kuiper import registry
from kuiper.config.instantiate import factory, offer
from kuiper.learner import FlatModel
from kuiper.optim.torch_optimizer import ParameterGroup, TorchOptimizer
from kuiper.optim.torch_schedule import torch_schedule
from kuiper.tasks.custom import LossFunction
from kuiper.user_code import call_user

Conf = Mapping[str, Any]


def loss_function(conf: Conf, allow: Sequence[str]) -> LossFunction:
    """Build a loss from a class, a function of outputs and targets, or a function that returns one of these."""
    make = factory(conf, allow)
    if conf["_target_"].startswith("torch."):  # YAML has no tensors.
        weights = [key for key in ("weight", "pos_weight") if isinstance(conf.get(key), list | int | float)]
        make = partial(make, **{key: torch.tensor(conf[key], dtype=torch.float32) for key in weights})
    if not inspect.isclass(make.func):
        try:
            inspect.signature(make).bind()
        except TypeError:
            return make
    made: LossFunction = call_user("loss", make)
    return made


def is_torch_optimizer(conf: Conf) -> bool:
    """Return True if the target takes parameters as `torch.optim` does, and is not a `kuiper.optim.Optimizer`."""
    return bool(conf.get("_inline_") or conf["_target_"].startswith("torch.optim."))


def optimizer(conf: Conf, allow: Sequence[str], model: FlatModel) -> TorchOptimizer:
    """Build a torch optimizer for the trainable parameters of a model."""

    def maker(group: Conf) -> Callable[[Any], torch.optim.Optimizer]:
        make = factory({**group, "_inline_": True}, allow)
        return lambda parameters: call_user("optimizer", make.func, parameters, *make.args, **make.keywords)

    groups = []
    for group in conf.get("param_groups", ()):
        patterns, options = registry.as_list(group["params"]), {key: group[key] for key in group if key != "params"}
        own = "_target_" in options
        groups.append(ParameterGroup(patterns, make=maker(options)) if own else ParameterGroup(patterns, options))
    slices = {name: model.slices[name] for name in model.trainable}
    return TorchOptimizer(maker(conf), slices, groups, model.theta.device)


def schedule(
    conf: Conf, allow: Sequence[str], learning_rates: Sequence[float], steps: int, steps_per_epoch: float
) -> Callable[[int, int], float]:
    """Build a schedule from a target that takes an `optimizer`, or from a function of `step` and `steps`."""
    target = factory({"_target_": conf["_target_"]}, allow)
    every = conf.get("step_every", 1)
    every = steps_per_epoch if every == "epoch" else every
    if "optimizer" not in inspect.signature(target).parameters:
        function = factory(conf, allow)
        return lambda step, steps: offer(function, step=int(step // every), steps=int(-(-steps // every)))

    def make(placeholder: torch.optim.Optimizer) -> Any:
        scheduler = factory(conf, allow, offered={"optimizer": placeholder})
        return offer(partial(scheduler.func, placeholder, *scheduler.args, **scheduler.keywords), steps=steps)

    return torch_schedule(make, learning_rates, steps, every)
