"""Build the optimizer and the learning-rate schedule of a job, and compute its length."""

import math
from collections.abc import Callable

from kuiper import registry
from kuiper.config.bounds.ending import NEEDS_SERVER, private_reason
from kuiper.config.bounds.own_step import LIGHTNING_OPTIMIZER, is_constant
from kuiper.config.bounds.schedule import step_every, stretched
from kuiper.errors import SpecError
from kuiper.learner import FlatModel, Learner
from kuiper.learner.user_code.steps import UserUpdate
from kuiper.optim import SGD, Optimizer, SplitOptimizer
from kuiper.optim.model_optimizer import ModelOptimizer
from kuiper.optim.torch_optimizer import learning_rates
from kuiper.optim.torch_schedule import Plateau
from kuiper.runtime.build import torch_objects
from kuiper.runtime.build.settings import Settings


def count_steps(settings: Settings, learner: Learner) -> int:
    """Return the number of steps or rounds. An epoch is one pass of all nodes together over the training set."""
    values = settings.values
    if values.epochs is not None:
        samples = len(learner.batches.data.trainable)
        return max(1, math.ceil(values.epochs * samples / (learner.batch_size * settings.n)))
    return values.steps or values.rounds or 0


def build_optimizer(settings: Settings, model: FlatModel) -> Optimizer:
    """Build the optimizer for the flat vector of a model."""
    group, max_norm = settings.conf["optimizer"], settings.values.clip_grad_norm
    if model.step.facts.gives_update:  # It has no state and takes no step: algorithms only read its learning rate.
        made: Optimizer = SGD(_rates_of_update(model)[0])
        return SplitOptimizer(made, model.parameters) if model.keeps_statistics else made
    if torch_objects.is_torch_optimizer(group):
        made = torch_objects.optimizer(group, settings.allow, model)
    else:
        made = settings.factory("optimizer")()
    if model.flags or max_norm:
        flagged = tuple(part.numel() for part in model.parts) if model.flags else ()
        return ModelOptimizer(made, model.parameters, flagged, max_norm)
    return SplitOptimizer(made, model.parameters) if model.keeps_statistics else made


def _rates_of_update(model: FlatModel) -> list[float]:
    """Return the learning rates of the optimizer that the user's `local_update` gets."""
    if isinstance(model.step, UserUpdate) and "optimizer" in model.step.facts.takes:
        return learning_rates([model.step.make_optimizer(model.module)])
    return [1.0]


def build_schedule(
    settings: Settings, learner: Learner, optimizer: Optimizer, length: int = 0
) -> Callable[[int, int], float]:
    """Return the factor of the learning rate as a function of the step and the length, by default the job's."""
    conf, group, model = settings.conf, settings.conf["schedule"], learner.model
    steps = length or count_steps(settings, learner)
    per_epoch = len(learner.data.trainable) / learner.batch_size / settings.n
    of_lightning = conf["optimizer"]["_target_"] == LIGHTNING_OPTIMIZER and is_constant(group)
    if not (group.get("_inline_") or of_lightning):
        return stretched(settings.factory("schedule"), per_epoch if step_every(group) == "epoch" else step_every(group))

    inner = optimizer.optimizer if isinstance(optimizer, SplitOptimizer) else optimizer
    rates = _rates_of_update(model) if model.step.facts.gives_update else getattr(inner, "learning_rates", [inner.lr])
    if of_lightning:
        made = torch_objects.lightning_schedule(model, rates, steps) or settings.factory("schedule")
    else:
        made = torch_objects.schedule(group, settings.allow, rates, steps, per_epoch, model.task.leading)
    if isinstance(made, Plateau):
        _check_plateau(conf, made)
    return made


def _check_plateau(conf: registry.Conf, schedule: Plateau) -> None:
    """Raise SpecError if the job cannot follow a metric. `check` finds this only for torch's own class."""
    if not registry.has_server(conf["algorithm"]):
        raise SpecError(NEEDS_SERVER, "use MultiStepLR, or an algorithm with a server", key="schedule")
    if reason := private_reason(conf, schedule.metric):
        raise SpecError(f"central_dp does not allow {schedule.metric}: {reason}", "use MultiStepLR", key="schedule")
