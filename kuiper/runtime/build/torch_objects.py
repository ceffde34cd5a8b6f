"""A plain PyTorch loss, step, optimizer or scheduler that the spec names inline, adapted to kuiper's interfaces."""

import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import torch
from torch import nn
from torch.optim.lr_scheduler import ReduceLROnPlateau

from kuiper import registry
from kuiper._base.score import Score
from kuiper._base.signatures import signature
from kuiper._base.user_code import call_user
from kuiper.boundary.calling import is_callable_class
from kuiper.config.instantiate import factory, offer
from kuiper.errors import SpecError
from kuiper.learner import FlatModel, Learner
from kuiper.optim.layout import shaped_views
from kuiper.optim.torch_optimizer import (
    REQUIREMENT,
    MakeOptimizer,
    ParameterGroup,
    ServerTorchOptimizer,
    TorchOptimizer,
    UnsupportedOptimizer,
    optimizers,
)
from kuiper.optim.torch_schedule import Plateau, scheduler_factors, stepper, torch_schedule
from kuiper.tasks.custom import Custom, LossFunction
from kuiper.tasks.lightning_optimizers import REMEDY, SchedulerConfig, configured
from kuiper.tasks.lightning_step import VALIDATION_LOSS
from kuiper.tasks.notices import announce_once, warn_once
from kuiper.tasks.without_trainer import EPOCH_LENGTH, counters, without_trainer

Conf = Mapping[str, Any]


def loss_function(conf: Conf, allow: Sequence[str]) -> LossFunction:
    """Build a loss from a class, a function of outputs and targets, or a function that returns one of these."""
    make = factory(conf, allow)
    if conf["_target_"].startswith("torch."):  # YAML has no tensors.
        weights = [key for key in ("weight", "pos_weight") if isinstance(conf.get(key), list | int | float)]
        make = partial(make, **{key: torch.tensor(conf[key], dtype=torch.float32) for key in weights})
    if not inspect.isclass(make.func):
        try:
            signature(make).bind()
        except TypeError:
            return make
    made: LossFunction = call_user("loss", make)
    return made


def is_torch_optimizer(conf: Conf) -> bool:
    """Return True if the target takes parameters as `torch.optim` does, and is not a `kuiper.optim.Optimizer`."""
    return bool(conf.get("_inline_") or conf["_target_"].startswith("torch.optim."))


def optimizer(conf: Conf, allow: Sequence[str], model: FlatModel) -> TorchOptimizer:
    """Build a torch optimizer for the trainable parameters of a model."""
    slices = {name: model.slices[name] for name in model.trainable}
    make, groups = _maker(conf, allow, model.module), _groups(conf, allow, model.module)
    return TorchOptimizer(make, slices, groups, model.theta.device, _parameters=model.trainable)


def server_optimizer(conf: Conf, allow: Sequence[str], learner: Learner, theta: torch.Tensor) -> ServerTorchOptimizer:
    """Build a torch optimizer for the shared parameters, whose initial values begin theta (d,)."""
    shared = learner.model.shared_slices(learner.private)
    slices = {name: place for name, place in shared.items() if name in learner.model.trainable}
    parameters = {name: nn.Parameter(view) for name, view in shaped_views(theta, slices).items()}
    try:
        make, groups = _maker(conf, allow, None), _groups(conf, allow, None)
        return ServerTorchOptimizer(make, slices, groups, theta.device, _parameters=parameters)
    except UnsupportedOptimizer as error:
        remedy = f"create and step it in a `server_update` class; {REQUIREMENT}"
        raise SpecError(error.reason, remedy, key="server_optimizer") from error
    except SpecError as error:  # These errors have the key `optimizer`, or one below it.
        key = f"server_optimizer{error.key.removeprefix('optimizer')}"
        raise SpecError(error.reason, error.remedy, key=key) from error


def plain_optimizers(conf: Conf, allow: Sequence[str], module: nn.Module) -> list[torch.optim.Optimizer]:
    """Build the spec's optimizer on a module as a plain loop would, and those of parameter groups with their own.

    Raises:
        SpecError: a built-in optimizer has no counterpart in `torch.optim`.
    """
    trainable = {name: each for name, each in module.named_parameters() if each.requires_grad}
    if is_torch_optimizer(conf):
        return optimizers(_maker(conf, allow, module), _groups(conf, allow, module), trainable)
    package, _, name = conf["_target_"].rpartition(".")
    if not (package.startswith("kuiper.optim.") and hasattr(torch.optim, name)):
        raise SpecError(
            f"is {conf['_name_']}, and local_update needs a torch optimizer",
            "choose sgd, adam, adamw, adagrad or rmsprop, or name one with `_target_`",
            key="optimizer",
        )
    options = dict(registry.target_parameters(conf))
    if "beta1" in options:
        options["betas"] = (options.pop("beta1"), options.pop("beta2"))
    if "initial" in options:
        options["initial_accumulator_value"] = options.pop("initial")
    return [getattr(torch.optim, name)(list(trainable.values()), **options)]


def _maker(conf: Conf, allow: Sequence[str], module: nn.Module | None) -> MakeOptimizer:
    """Return a function of the parameters. A target that names `model` gets the module, instead of them or as well."""
    make = factory({**conf, "_inline_": True}, allow)
    named = list(signature(make.func).parameters)
    if module is None and "model" in named:
        raise SpecError(
            "its target takes `model`, and gets only parameters here", "use `param_groups`", key="optimizer"
        )

    def build(parameters: Any) -> Any:
        first = module if named[:1] == ["model"] else parameters
        also = {"model": module} if "model" in named[1:] else {}
        return call_user("optimizer", make.func, first, *make.args, **also | make.keywords)

    if named[:1] == ["model"] and conf.get("param_groups"):
        raise SpecError("is set, and the target takes the model", "make the groups there", key="optimizer.param_groups")
    return build


def _groups(conf: Conf, allow: Sequence[str], module: nn.Module | None) -> list[ParameterGroup]:
    groups = []
    for group in conf.get("param_groups", ()):
        patterns, options = registry.as_list(group["params"]), {key: group[key] for key in group if key != "params"}
        make = _maker(options, allow, module) if "_target_" in options else None
        groups.append(ParameterGroup(patterns, {} if make else options, make))
    return groups


def own_function(key: str, conf: Conf, allow: Sequence[str]) -> partial[Any]:
    """Return the function that a key names, with the spec's keyword arguments."""
    function = factory(conf[key], allow)
    if function.args or (inspect.isclass(function.func) and not is_callable_class(function.func)):
        message = "its target has `_args_`, or is a class without `__call__`"
        raise SpecError(message, "name a function or a callable class, with keyword arguments", key=key)
    return function


def lightning_schedule(
    model: FlatModel, learning_rates: Sequence[float], steps: int
) -> Callable[[int, int], float] | None:
    """Build a schedule from the schedulers of `configure_optimizers`; None without any. A round counts as an epoch."""
    steps_per_epoch = getattr(model.module, EPOCH_LENGTH)
    module, per_epoch = model.module, steps_per_epoch or 1
    optimizer, configs = configured(module)
    if not configs:
        return None
    if any(each.monitor is not None for each in configs):
        return _lightning_plateau(module, configs, per_epoch)
    if step_wise := [each for each in configs if each.interval == "step"]:
        if steps_per_epoch is None:
            raise SpecError(
                "the scheduler of configure_optimizers advances every step, and this job counts in rounds",
                "set `schedule` in the spec",
                key="schedule",
            )
        if (frequency := max(each.frequency for each in step_wise)) > math.ceil(per_epoch):
            text = f"schedule: a scheduler never steps, because its frequency {frequency} exceeds the steps of an epoch"
            warn_once(module, f"{text}; set `schedule` with `step_every` in the spec")
    steppers = [(each, stepper(each.scheduler)) for each in sorted(configs, key=lambda each: each.interval == "epoch")]

    known = counters(module, 1)

    def advance(step: int) -> None:
        known.update(counters(module, step, is_taken=True))
        for config, step_scheduler in steppers:
            for _ in range(config.calls_after(step, per_epoch)):
                step_scheduler(step)

    with without_trainer(module, REMEDY, known):
        return scheduler_factors(configs[0].scheduler, optimizer, learning_rates, steps, 1, advance)


def _lightning_plateau(module: nn.Module, configs: Sequence[SchedulerConfig], steps_per_epoch: float) -> Plateau:
    config, *others = configs
    if others or not (
        isinstance(config.scheduler, ReduceLROnPlateau) and VALIDATION_LOSS.fullmatch(config.monitor or "")
    ):
        found = " and ".join(f"{type(each.scheduler).__name__} with monitor {each.monitor!r}" for each in configs)
        raise SpecError(
            f"configure_optimizers returns {found}; only a single ReduceLROnPlateau can follow a metric, "
            "and only val_loss",
            "monitor val_loss, or name ReduceLROnPlateau as the spec's `schedule`, which follows the primary metric",
            key="schedule",
        )
    period = max(1, round(config.frequency * (steps_per_epoch if config.interval == "epoch" else 1)))
    text = "schedule: ReduceLROnPlateau steps at each evaluation, on validation_loss"
    announce_once(module, f"{text}; with `eval_interval: {period}` it steps as often as under a Trainer")
    return Plateau(config.scheduler, Custom.leading)


def schedule(
    conf: Conf,
    allow: Sequence[str],
    learning_rates: Sequence[float],
    steps: int,
    steps_per_epoch: float,
    primary: Score,
) -> Callable[[int, int], float]:
    """Build a schedule from a target that takes an `optimizer`, or from a function of `step` and `steps`."""
    target = factory({"_target_": conf["_target_"]}, allow)
    every = conf.get("step_every", 1)
    every = steps_per_epoch if every == "epoch" else every
    if "optimizer" not in signature(target).parameters:
        function = factory(conf, allow)
        return lambda step, steps: offer(function, step=int(step // every), steps=int(-(-steps // every)))

    def make(placeholder: torch.optim.Optimizer) -> Any:
        scheduler = factory(conf, allow, offered={"optimizer": placeholder})
        return offer(partial(scheduler.func, placeholder, *scheduler.args, **scheduler.keywords), steps=steps)

    return torch_schedule(make, learning_rates, steps, every, primary)
