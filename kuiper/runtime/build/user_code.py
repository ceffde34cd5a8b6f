"""The task of a job and the user's functions, as objects."""

import copy
from functools import cached_property, partial

from kuiper import registry
from kuiper._base.start_method import fork_by_default
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.functions import (
    EVALUATE,
    EXCHANGING,
    ON_SERVER,
    PEER_UPDATE,
    PERSONAL_MODEL,
    SERVER_MESSAGE,
    TRAIN_STEP,
)
from kuiper.config.arguments import ARGUMENTS, Takes
from kuiper.config.instantiate import factory, offer
from kuiper.config.targets import mentioned
from kuiper.learner.server_function import ServerFunction
from kuiper.learner.user_code.calls import NodeCalls
from kuiper.learner.user_code.messages import NodeMessages
from kuiper.learner.user_code.steps import UserStep
from kuiper.runtime.build import own_step, torch_objects
from kuiper.runtime.build.metrics import ScoringFunction, with_metrics
from kuiper.runtime.build.settings import Settings
from kuiper.tasks import Classification, Task, ready_steps
from kuiper.tasks._own_step import StepTask
from kuiper.tasks.custom import Custom
from kuiper.tasks.output_choice import OutputChoice


class UserCode:
    """The task and the user's functions for one model.

    Each object is created on first use, because its constructor may import the user's modules or draw random numbers.
    `calls`, `step`, `evaluate` and `task` become attached to the model that is built with them.

    Attributes:
        server_functions: the user's functions on the server, by key.
        messages: connects those functions with the ones on the nodes.
        output_choice: finds the predictions in the model's output.
    """

    def __init__(self, settings: Settings) -> None:
        fork_by_default()
        self._settings, conf = settings, settings.conf
        self.server_functions = {
            key: ServerFunction(key, partial(torch_objects.own_function, key, conf, settings.allow), settings.seed)
            for key in ON_SERVER
            if conf[key]
        }
        message = self.server_functions.get(SERVER_MESSAGE)
        self.messages = NodeMessages(message.first_message if message else None)
        self.output_choice = OutputChoice(settings.values.predictions)

    def for_another_model(self, settings: Settings) -> UserCode:
        """Return a copy that creates its own task and node functions. It shares those of the server."""
        other = copy.copy(self)
        other._settings = settings
        other.release_model()
        return other

    def release_model(self) -> None:
        """Drop the objects that refer to a model, so that it can be freed. They are created again when needed."""
        for name in ("calls", "step", "evaluate", "personal_model", "task"):
            vars(self).pop(name, None)

    def load(self) -> None:
        """Import and create the task and the functions whose arguments decide how the job is built."""
        _ = self.task, self.takes

    @cached_property
    def calls(self) -> NodeCalls:
        """The context in which the user's functions run on a node."""
        conf, config = self._settings.conf, self._settings.config
        modules = dict.fromkeys(target.rpartition(".")[0] for target in mentioned(dict(conf)) if target)
        return NodeCalls(self.messages, modules, bool(conf[PEER_UPDATE]), registry.keeps_checkpoints(config))

    @cached_property
    def step(self) -> UserStep | None:
        """The user's `train_step` or `local_update`."""
        return own_step.user_step(self._settings.conf, self._settings.allow, self.calls)

    @cached_property
    def evaluate(self) -> ScoringFunction | None:
        """The user's `evaluate`."""
        conf = self._settings.conf
        if not conf[EVALUATE]:
            return None
        target = factory(conf[EVALUATE], self._settings.allow)
        function = own_step.node_function(EVALUATE, target, conf)
        has_default = "state" in function.takes - function.required_after(0)
        return ScoringFunction(function, self.calls, keeps_default=has_default and not any(map(conf.get, EXCHANGING)))

    @cached_property
    def personal_model(self) -> ScoringFunction | None:
        """The user's `personal_model`."""
        conf = self._settings.conf
        if not conf[PERSONAL_MODEL]:
            return None
        target = factory(conf[PERSONAL_MODEL], self._settings.allow)
        return ScoringFunction(own_step.node_function(PERSONAL_MODEL, target, conf), self.calls)

    @cached_property
    def peer_update(self) -> UserFunction | None:
        """The user's `peer_update`."""
        conf = self._settings.conf
        if not conf[PEER_UPDATE]:
            return None
        target = torch_objects.own_function(PEER_UPDATE, conf, self._settings.allow)
        return own_step.node_function(PEER_UPDATE, target, conf)

    @cached_property
    def task(self) -> Task:
        """The task of the job, with the user's metrics."""
        task = _task_with_loss(self._settings) if self.step is None else _task_with_step(self._settings, self.step)
        for each in filter(None, (task, task.scored_as if isinstance(task, StepTask) else None)):
            vars(each)["predictions_in"] = self.output_choice
        if self.personal_model:
            vars(task)["_personal_model"] = self.personal_model
        return with_metrics(task, self._settings.conf, self._settings.allow, self.evaluate)

    @property
    def takes(self) -> Takes:
        """The optional arguments that each of the user's functions takes, by key."""
        takes: dict[str, set[str]] = {key: set() for key in ARGUMENTS}
        if (step := self.step) is not None:
            takes[step.facts.key] = set(ARGUMENTS[step.facts.key]) & step.facts.takes
        if message := self.server_functions.get(SERVER_MESSAGE):
            takes[SERVER_MESSAGE] = set(ARGUMENTS[SERVER_MESSAGE]) & message.takes
        if self.evaluate:
            takes[EVALUATE] = set(self.evaluate.takes)
        if self.personal_model:
            takes[PERSONAL_MODEL] = {"node", *self.personal_model.takes}  # Its result always belongs to a node.
        return takes


def _task_with_step(settings: Settings, step: UserStep) -> Task:
    values = settings.values
    scored = _task_with_loss(settings) if values.loss else None
    test_loss = step.test_loss if step.facts.key == TRAIN_STEP and not values.evaluate else None
    outputs = ready_steps.model_outputs if values.train_step == "model_loss" else None
    return StepTask(test_loss, scored, outputs, lambda: step.calls.at(None))


def _task_with_loss(settings: Settings) -> Task:
    if "task" not in settings.conf:  # Runs of 0.1.0 have no task.
        return Classification(str(settings.values.loss))
    loss, built_in = settings.conf["loss"], settings.conf["task"]["_losses_"]
    if isinstance(loss, str):
        return offer(settings.factory("task"), loss=loss)
    function = torch_objects.loss_function(loss, settings.allow)
    if not built_in:
        return offer(settings.factory("task"), loss=function)
    return Custom(function, scored_as=offer(settings.factory("task"), loss=built_in[0]))
