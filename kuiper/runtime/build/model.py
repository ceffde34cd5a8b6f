"""Build the task, model, optimizer and learning-rate schedule of a job from its resolved configuration."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import torch

from kuiper import random, registry
from kuiper._base.memory.pieces import is_large
from kuiper._base.score import Score
from kuiper._base.score.names import server_primary, task_primary
from kuiper._base.user_code import failed_key, suggest
from kuiper.agent.survey import memory_limit
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.functions import (
    EVALUATE,
    LOCAL_UPDATE,
    ON_SERVER,
    PEER_UPDATE,
    SERVER_MESSAGE,
    TRAIN_STEP,
)
from kuiper.boundary.objects import MODEL
from kuiper.boundary.seeding import seed_globals
from kuiper.config.arguments import ARGUMENTS, Takes
from kuiper.config.bounds.ending import NEEDS_SERVER, private_reason
from kuiper.config.bounds.own_step import LIGHTNING_OPTIMIZER, is_constant
from kuiper.config.bounds.peer_rounds import round_key
from kuiper.config.bounds.saved_model import kept_model
from kuiper.config.bounds.schedule import step_every, stretched
from kuiper.config.instantiate import call, factory, offer
from kuiper.config.scoring import ScoringFacts, expected_facts, scoring_plan
from kuiper.config.targets import mentioned
from kuiper.data import Dataset
from kuiper.data.preprocessing import preprocessing_of
from kuiper.data.source import Batch, cloned
from kuiper.data.targets import kind_of
from kuiper.data.whole_batch import whole_batch
from kuiper.errors import SpecError
from kuiper.learner import FlatModel, Learner
from kuiper.learner.saved import ModelWriter, source_digests
from kuiper.learner.server_function import ServerFunction
from kuiper.learner.user_code import local_data
from kuiper.learner.user_code.calls import NodeCalls
from kuiper.learner.user_code.messages import NodeMessages
from kuiper.learner.user_code.steps import UserStep, UserUpdate
from kuiper.models.pretrained.export import Exporter
from kuiper.models.weights import load_weights
from kuiper.optim import SGD, Optimizer, SplitOptimizer
from kuiper.optim.model_optimizer import ModelOptimizer
from kuiper.optim.torch_optimizer import learning_rates
from kuiper.optim.torch_schedule import Plateau
from kuiper.results.corrections import CHARGED_READS, FROZEN_TENSORS
from kuiper.results.corrections.rules import KEEPS_FROZEN
from kuiper.results.corrections.work_rule import WORK_RULE
from kuiper.results.scoring_plan import ScoringPlan
from kuiper.runtime.build import inferred, own_step, torch_objects
from kuiper.runtime.build.data import DataBuilder
from kuiper.runtime.build.metrics import OwnEvaluate, lead_by_trial, server_score, with_metrics
from kuiper.tasks import Classification, Task, ready_steps
from kuiper.tasks._own_step import StepTask
from kuiper.tasks.custom import Custom
from kuiper.tasks.notices import announce_once, warn_once
from kuiper.tasks.output_choice import OutputChoice
from kuiper.tasks.without_trainer import defines

_HELD_SHARE = 0.05
"""A model that needs more of the memory is written at each evaluation, instead of being held for a stop."""


class ModelBuilder(DataBuilder):
    """Builds what one node needs to train, in addition to its data."""

    shortcuts = True
    """False once the self-check has found that the model needs plain autograd."""
    unchecked = ""
    """The reason why the self-check could not reach a conclusion."""

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self._output_choice = OutputChoice(self.values.predictions)  # shared with the self-check's copies
        self._model_attribute = ""

    @cached_property
    def user_step(self) -> UserStep | None:
        """The user's `train_step` or `local_update`."""
        return own_step.user_step(self.conf, self._allow, self._node_calls)

    @cached_property
    def _server_functions(self) -> dict[str, ServerFunction]:
        """The user's functions on the server, by key."""
        return {
            key: ServerFunction(key, partial(torch_objects.own_function, key, self.conf, self._allow), self.seed)
            for key in ON_SERVER
            if self.conf[key]
        }

    @cached_property
    def _messages(self) -> NodeMessages:
        message = self._server_functions.get(SERVER_MESSAGE)
        return NodeMessages(message.first_message if message else None)

    @cached_property
    def _node_calls(self) -> NodeCalls:
        modules = dict.fromkeys(target.rpartition(".")[0] for target in mentioned(dict(self.conf)) if target)
        return NodeCalls(self._messages, modules, bool(self.conf[PEER_UPDATE]), registry.keeps_checkpoints(self.config))

    @cached_property
    def _evaluate(self) -> OwnEvaluate | None:
        if not self.conf["evaluate"]:
            return None
        target = factory(self.conf["evaluate"], self._allow)
        return OwnEvaluate(own_step.node_function(EVALUATE, target, self.conf), self._node_calls)

    @cached_property
    def _peer_update(self) -> UserFunction | None:
        if not self.conf["peer_update"]:
            return None
        target = torch_objects.own_function(PEER_UPDATE, self.conf, self._allow)
        return own_step.node_function(PEER_UPDATE, target, self.conf)

    @property
    def _takes(self) -> Takes:
        takes: dict[str, set[str]] = {key: set() for key in ARGUMENTS}
        if (step := self.user_step) is not None:
            takes[step.facts.key] = set(ARGUMENTS[step.facts.key]) & step.facts.takes
        if message := self._server_functions.get(SERVER_MESSAGE):
            takes[SERVER_MESSAGE] = set(ARGUMENTS[SERVER_MESSAGE]) & message.takes
        return takes | ({"evaluate": set(self._evaluate.takes)} if self._evaluate else {})

    @property
    def _scoring_facts(self) -> ScoringFacts:
        """The facts of the scoring plan that are known without the data and the algorithm."""
        of_server = server_score(self.task, self.conf)
        facts = expected_facts(self.conf, self._takes)
        return replace(facts, server_metric=of_server.name if of_server else "", model_attribute=self._model_attribute)

    @cached_property
    def task(self) -> Task:
        """The task of the job, with the user's metrics."""
        task = self._task()
        for each in filter(None, (task, task.scored_as if isinstance(task, StepTask) else None)):
            vars(each)["predictions_in"] = self._output_choice
        return with_metrics(task, self.conf, self._allow, self._evaluate)

    def _task(self) -> Task:
        own, values = self.user_step, self.values
        if own is None:
            return self._task_with_loss()
        scored = self._task_with_loss() if values.loss else None
        test_loss = own.test_loss if own.facts.key == TRAIN_STEP and not values.evaluate else None
        outputs = ready_steps.model_outputs if values.train_step == "model_loss" else None
        return StepTask(test_loss, scored, outputs, lambda: own.calls.at(None))

    def _task_with_loss(self) -> Task:
        if "task" not in self.conf:  # runs of 0.1.0 have no task
            return Classification(str(self.values.loss))
        loss, built_in = self.conf["loss"], self.conf["task"]["_losses_"]
        if isinstance(loss, str):
            return offer(self.factory("task"), loss=loss)
        function = torch_objects.loss_function(loss, self._allow)
        if not built_in:
            return offer(self.factory("task"), loss=function)
        return Custom(function, scored_as=offer(self.factory("task"), loss=built_in[0]))

    @property
    def leading(self) -> Score:
        """The primary metric that is expected before the data is loaded."""
        return self.primary_metric(scoring_plan(self.conf, self._scoring_facts))

    def primary_metric(self, plan: ScoringPlan) -> Score:
        """Return the primary metric of the job's records."""
        return server_score(self.task, self.conf) or plan.primary(self.task.leading)

    @property
    def _deciding_score(self) -> Score:
        """The metric that chooses the best model and ends a run early."""
        return server_score(self.task, self.conf) or self.task.leading

    def model(self, data: Dataset, device: str, largest_shard: int | None = None) -> FlatModel:
        """Build the model and make its trial calls, with no more samples than the largest node has."""
        precision = getattr(torch, self.values.precision)
        needs_bfloat16 = precision is torch.bfloat16 and str(device) != "cpu"
        if needs_bfloat16 and not torch.cuda.is_bf16_supported(including_emulation=False):
            raise SpecError(
                f"{torch.cuda.get_device_name()} only emulates bfloat16, which is slower",
                "write `precision: float32`",
                key="precision",
            )
        self._expect_predictions(data)
        module = self.module(data.shape, data.classes, offered(data))
        ready_steps.check_lightning(module, self.values.train_step, bool(self.user_step))
        replaced = self.values.train_step == "lightning" and self.conf["optimizer"]["_target_"] != LIGHTNING_OPTIMIZER
        if replaced and defines(module, "configure_optimizers"):
            announce_once(module, "the spec's `optimizer` replaces configure_optimizers, including its schedulers")
        built_in, own, size = self._is_built_in, self.user_step, self.values.batch_size
        most = largest_shard if largest_shard and not own_step.trial_decides_cohort(self.config, own) else sys.maxsize
        if own is not None:
            own.samples_on_cpu = self.values.sample_device == "cpu"
        if isinstance(own, UserUpdate):
            own.measures_work = WORK_RULE in self.config["job"]
            own.charges_reads = own.measures_work and not CHARGED_READS.is_missing_from(self.config)
            own.expect(own_step.batches_per_call(self.conf, data, most), self.values.fine_tune_steps, size)
        has_own_loss = own is not None or isinstance(self.conf["loss"], Mapping)
        example = own_step.mixed_batch(data, size) if has_own_loss else data._first_batch(2 if built_in else size)
        self._messages.stand_in = local_data.stand_ins(data, self.n, cloned(example), self._sample_device(device))
        keeps_frozen = self.config["job"].get(KEEPS_FROZEN, not FROZEN_TENSORS.is_missing_from(self.config))
        with (
            _explaining_batch(self.conf, example),
            self._node_calls.restoring_globals(module),
            local_data.at_most(most),
        ):
            model = FlatModel(
                module,
                self.task,
                device,
                buffers=self.values.buffers != "reestimate",
                precision=precision,
                example=(*example, data.classes),
                channels_last=self.channels_last(module, device),
                running_buffers=self.values.running_buffers,
                unused_parameters=self.values.unused_parameters,
                accumulation=self.values.grad_accumulation,
                eval_batch_size=self.values.eval_batch_size or (self.values.batch_size if self.preprocessor else None),
                _own=own,
                _shortcuts=self.shortcuts,
                _calls=self._node_calls,
                _sends_rewritten=not keeps_frozen,
            )
            model.messages.start(model.module)
        own_step.report_findings(model, self.values)
        if self.values.predictions is not None and not (self._output_choice.is_used or self.values.metrics):
            warn_once(module, "predictions: has no effect, as the model returns one tensor or the job has no `task`")
        is_open = own and not (self.values.loss or task_primary(self.conf))
        if self.values.evaluate and (is_open or server_primary(self.conf)):
            with self._node_calls.restoring_globals(module):
                lead_by_trial(model, own_step.mixed_batch(data, size), size, self.conf)
        inferred.announce_scoring(self.conf, self.task, data)
        self._model_attribute = next((each.name for each in self._node_calls.last_changes if each.path[0] == MODEL), "")
        plan = scoring_plan(self.conf, self._scoring_facts)
        inferred.announce_unscored_attribute(self.conf, self._model_attribute, plan)
        return model

    def _expect_predictions(self, data: Dataset) -> None:
        """Derive the width of the predictions from the targets. Raise SpecError if these do not fit the task."""
        shape, task = self.task.output_shape(data.targets, data.classes), self.conf.get("task", {})
        if task.get("_target_") == "kuiper.tasks.binary.Binary":
            self._output_choice.expect(2, (1, 2))
        elif task.get("_losses_") and shape[-1:] == (data.classes,):
            self._output_choice.expect(1 + len(shape), (data.classes,))
        elif not shape and kind_of(data.targets) == "classes":  # for the user's loss and metrics
            self._output_choice.expect(2, (1, 2) if data.classes == 2 else (data.classes,))

    def channels_last(self, module: torch.nn.Module, device: torch.device | str) -> bool:
        """Return True if convolutions use that memory format. On CUDA, every GroupNorm would convert it back."""
        has_group_norm = any(isinstance(layer, torch.nn.GroupNorm) for layer in module.modules())
        return self._is_built_in and not (has_group_norm and torch.device(device).type == "cuda")

    @property
    def _is_built_in(self) -> bool:
        """True if only kuiper's own code sees the model's tensors, so that their memory format is free."""
        target = self.conf["model"]["_target_"]
        return (
            target.startswith("kuiper.models.")
            and not target.startswith("kuiper.models.pretrained")
            and not (self.user_step or self.conf["peer_update"])
        )

    def module(self, shape: tuple[int, ...], classes: int, offered: Mapping[str, Any]) -> torch.nn.Module:
        """Build the model with its initial weights, which are random or loaded from `init_from`."""
        for _ in range(2):  # The first pass may import the user's file. Its draws must not shift only the first model.
            seed_globals(int(random.keys(self.seed, "initial weights")))
            random.seed_torch(self.seed, "initial weights")
            self.import_targets("model")
        module = call(self.conf["model"], self.factory("model"), {"shape": shape, "classes": classes}, **offered)
        if not isinstance(module, torch.nn.Module):
            raise SpecError(f"the function returns {type(module).__name__}", "return a torch.nn.Module", key="model")
        if weights := self.config["job"].get("weights"):
            load_weights(module, Path(weights["file"]), str(self.values.init_from))
        return module

    def model_writer(self, data: Dataset, folder: Path, module: torch.nn.Module | None = None) -> ModelWriter:
        """Return the writer that saves the trained model. Jobs of a study save none by default."""
        conf, keep = self.conf, kept_model(self.config)
        about = {
            "model": {
                key: conf["model"][key] for key in ("_name_", "_target_", "_inline_", "_args_") if key in conf["model"]
            }
            | registry.target_parameters(conf["model"]),
            "shape": data.shape,
            "classes": data.classes,
            "offered": offered(data),
            "names": data.names,
            "task": conf["task"]["_name_"] if "task" in conf else "classification",
            "dataset": conf["dataset"]["_name_"],
            "unit": registry.unit(conf),
        }
        if module is not None and (sources := source_digests(module, conf["model"]["_target_"])):
            about["sources"] = sources
        exporter = Exporter(module, self.preprocessor, data.names) if self.preprocessor and module else None
        named = module.named_parameters() if module is not None else ()
        count = sum(each.numel() for name, each in named if exporter is None or exporter.saves(name))
        is_requested = self.values.save_model and (exporter or is_large(count))
        is_too_large = is_large(count) and 4 * count > _HELD_SHARE * (memory_limit() or math.inf)
        until_last = "write" if is_requested or is_too_large else "hold"
        preprocessing = preprocessing_of(data, about["dataset"])
        return ModelWriter(folder, keep, about, self._deciding_score, exporter, preprocessing, until_last)

    def optimizer(self, learner: Learner) -> Optimizer:
        group, model, max_norm = self.conf["optimizer"], learner.model, self.values.clip_grad_norm
        if model.step.facts.gives_update:  # It has no state and takes no step: algorithms only read its learning rate.
            made: Optimizer = SGD(self._learning_rates(learner)[0])
            return SplitOptimizer(made, model.parameters) if model.keeps_statistics else made
        if torch_objects.is_torch_optimizer(group):
            made = torch_objects.optimizer(group, self._allow, model)
        else:
            made = self.make("optimizer")
        if model.flags or max_norm:
            flagged = tuple(part.numel() for part in model.parts) if model.flags else ()
            return ModelOptimizer(made, model.parameters, flagged, max_norm)
        return SplitOptimizer(made, model.parameters) if model.keeps_statistics else made

    def _learning_rates(self, learner: Learner) -> list[float]:
        """Return the learning rates of the optimizer that the user's `local_update` gets."""
        step = learner.model.step
        if isinstance(step, UserUpdate) and "optimizer" in step.facts.takes:
            return learning_rates([step.make_optimizer(learner.model.module)])
        return [1.0]

    def schedule(self, learner: Learner, optimizer: Optimizer, length: int = 0) -> Callable[[int, int], float]:
        """Return the factor of the learning rate as a function of the step and the length, by default the job's."""
        group = self.conf["schedule"]
        of_lightning = self.conf["optimizer"]["_target_"] == LIGHTNING_OPTIMIZER and is_constant(group)
        steps, per_epoch = length or self.steps(learner), len(learner.data.trainable) / learner.batch_size / self.n
        if not (group.get("_inline_") or of_lightning):
            return stretched(self.factory("schedule"), per_epoch if step_every(group) == "epoch" else step_every(group))
        in_rounds = registry.unit(self.conf) == "round" or round_key(self.conf["algorithm"])
        inner = optimizer.optimizer if isinstance(optimizer, SplitOptimizer) else optimizer
        updates = learner.model.step.facts.gives_update
        rates = self._learning_rates(learner) if updates else getattr(inner, "learning_rates", [inner.lr])
        if of_lightning:
            found = torch_objects.lightning_schedule(learner.model, rates, steps, None if in_rounds else per_epoch)
            made = found or self.factory("schedule")
        else:
            made = torch_objects.schedule(group, self._allow, rates, steps, per_epoch, self.task.leading)
        if isinstance(made, Plateau):  # `check` knows only torch's own class
            if not registry.has_server(self.conf["algorithm"]):
                raise SpecError(f"{NEEDS_SERVER}", "use MultiStepLR, or an algorithm with a server", key="schedule")
            if reason := private_reason(self.conf, made.metric):
                raise SpecError(f"central_dp does not allow {made.metric}: {reason}", "use MultiStepLR", key="schedule")
        return made

    def steps(self, learner: Learner) -> int:
        """Return the number of steps or rounds. An epoch is one pass of all nodes together over the training set."""
        if self.values.epochs is not None:
            samples = len(learner.batches.data.trainable)
            return max(1, math.ceil(self.values.epochs * samples / (learner.batch_size * self.n)))
        return self.values.steps or self.values.rounds or 0


@contextmanager
def _explaining_batch(conf: Mapping[str, Any], batch: Batch) -> Iterator[None]:
    """Suggest a remedy if the user's code fails on labels that are floats, or on one entry of a dict batch."""
    try:
        yield
    except (RuntimeError, ValueError, IndexError, TypeError, KeyError) as error:
        whole = whole_batch(*batch)
        if failed_key(error) == "model" and isinstance(error, TypeError | LookupError) and isinstance(whole, Mapping):
            suggest(
                error,
                f"if `forward` takes the whole batch, let your loader return `inputs={list(whole)}` and `target`",
            )
        is_untyped = conf["dataset"].get("_follows_task_") and not conf["loss"] and kind_of(batch[1]) == "numbers"
        if failed_key(error) in (TRAIN_STEP, LOCAL_UPDATE) and is_untyped and not batch[1].frac().any():
            suggest(
                error, "without a `task`, labels are read as floats; for class indices, write `task: classification`"
            )
        raise


def offered(data: Dataset) -> dict[str, Any]:
    """Return the optional arguments for a model's function. It receives those that its signature names."""
    per_token = kind_of(data.targets) == "tokens"
    return {"tokens": data.vocabulary, "per_token": per_token, "causal": data.next_token}
