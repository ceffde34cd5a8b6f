"""The `evaluate`, `metrics` and `primary_metric` of a job, attached to its task."""

import inspect
from collections.abc import Mapping, Sequence, Sized
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import torch
from torch import nn

from kuiper._base.score import ACCURACY, Score
from kuiper._base.score.names import (
    BUILT_IN,
    NODES,
    is_from,
    is_minimized,
    label_of,
    named_metric,
    server_primary,
    task_primary,
)
from kuiper._base.signatures import signature
from kuiper._base.tensors import in_eval_mode
from kuiper._base.user_code import trial_calls
from kuiper.boundary.calling import UserFunction
from kuiper.boundary.objects import Objects
from kuiper.boundary.sandbox import sandbox
from kuiper.boundary.state import version_of
from kuiper.config.instantiate import factory, offer
from kuiper.data.source import Batch, Source, to_device
from kuiper.learner import FlatModel
from kuiper.learner.evaluation.evaluate import EVALUATION_KEY
from kuiper.learner.evaluation.user_metrics import EvaluationBatches, FunctionMetric, UserMetrics
from kuiper.learner.user_code.calls import NodeCalls
from kuiper.learner.user_code.local_data import end_call, refuse_edits
from kuiper.tasks import Binary, Task
from kuiper.tasks.notices import warn_once

_PERCENTAGES = {"top_1": ACCURACY, "top_5": Score("top_5", "top-5 accuracy", "%")}


def with_metrics(task: Task, conf: Mapping[str, Any], allow: Sequence[str], evaluate: ScoringFunction | None) -> Task:
    """Give a task the job's primary metric, and the attributes that `kuiper.learner.evaluation.evaluate` looks for."""
    added: dict[str, Any] = {}
    group, binary = conf.get("task", {}), None
    if group.get("_losses_") and group["_target_"].startswith("kuiper.tasks."):  # `task` may wrap the built-in one
        built_in = offer(factory(group, allow), loss=group["_losses_"][0])
        if hasattr(built_in, "_probabilities"):
            added["_probabilities"] = built_in._probabilities
        binary = built_in if isinstance(built_in, Binary) else None
    made = {name: _made(entry, allow) for name, entry in (conf["metrics"] or {}).items()}
    if made or conf["evaluate"]:
        metrics = {name: one if hasattr(one, "compute") else FunctionMetric(one, binary) for name, one in made.items()}
        as_given = [name for name in made if "zero_division" in conf["metrics"][name]]
        on_cpu = conf.get("sample_device") == "cpu"
        added["_user_metrics"] = UserMetrics(evaluate, metrics, added.get("_probabilities"), binary, as_given, on_cpu)
    if made or task_primary(conf):
        added["leading"], added["directed_by_name"] = _primary(task.leading, task_primary(conf), made)
    vars(task).update(added)
    return task


def server_score(task: Task, conf: Mapping[str, Any]) -> Score | None:
    """Return the primary metric if `server_update` returns it. Nodes are still scored by that of the task."""
    score = _primary(task.leading, server_primary(conf), {})[0]
    if score.name == task.leading.name:
        return None
    return replace(
        score, _directions={**task.leading._directions, **score._directions, NODES: task.leading.lower_is_better}
    )


def lead_by_trial(
    model: FlatModel, batch: Batch, size: int, conf: Mapping[str, Any], test_set: Source | None = None
) -> None:
    """Choose the task's primary metric by the names that the user's `evaluate` returns.

    If it returns the `server_NAME` that the spec names, that is meant. Without a task or a `loss`, `top_1` leads.

    Args:
        test_set: for a second trial, if the function fails on the batch. It may need the user's own Dataset.
    """
    own: UserMetrics = vars(model.task)["_user_metrics"]
    scores: dict[str, float] = {}
    sets: list[Sized] = [range(size)] if test_set is None else [range(size), test_set]
    for samples in sets:
        batches = EvaluationBatches(lambda: iter([to_device(batch, model.theta.device)]), samples, size)
        with suppress(Exception), trial_calls(), torch.no_grad(), sandbox(model.module, EVALUATION_KEY):
            scores = own.evaluated(in_eval_mode(model.module), batches)  # The first evaluation reports any error.
            break
    lacks_loss = not (conf["loss"] or any(is_from("loss", name) for name in (*scores, *own.metrics)))
    if of_server := server_score(model.task, conf):
        if of_server.name in scores:
            vars(model.task)["leading"] = _primary(model.task.leading, server_primary(conf), own.metrics)[0]
        elif lacks_loss and scores:
            vars(model.task)["leading"] = _primary(model.task.leading, next(iter(scores)), own.metrics)[0]
    elif lacks_loss and "top_1" in scores:
        vars(model.task)["leading"] = _primary(model.task.leading, "top_1", own.metrics)[0]


class ScoringFunction:
    """The user's `evaluate` or `personal_model`. For the server's model, `evaluate` is called as for a new node 0.

    Args:
        keeps_default: True to leave `state` at its default value for a node that has no state yet.

    Attributes:
        takes: the optional arguments that it names.
    """

    def __init__(self, function: UserFunction, calls: NodeCalls, keeps_default: bool = False) -> None:
        self._function, self._calls, self.takes = function, calls, function.takes
        self._keeps_default = keeps_default
        is_instance = not isinstance(function.function, partial)
        self._objects = Objects({"self": function.function} if is_instance else {}, modules=calls.modules)

    def __call__(self, module: nn.Module, *batches: Any) -> Any:
        offered, key = self._calls.scoring_arguments(self._function), self._function.key
        state = offered.pop("state") if self._keeps_default and not offered["state"] else offered["state"]
        before = "state" in self.takes and version_of(state)
        result = self._function.call(module, *batches, **offered)
        refuse_edits(end_call())
        if before and version_of(state) != before:
            warn_once(module, f"{key}: its changes to `state` are dropped; make them in train_step or local_update")
        if self._objects.changes(thorough=False) and (names := self._function.changed_attributes()):
            self._objects.restore()
            text = f"its change to self.{names[0]} is undone after each call, as it scores many models and sets"
            warn_once(module, f"{key}: {text}; use a local variable, and take a best value from the record")
        self._function.require_unchanged()
        return result


def _made(entry: Mapping[str, Any], allow: Sequence[str]) -> Any:
    """Build a metric from a class, a function of predictions and targets, or a function that returns either."""
    make = factory({**entry, "_inline_": True}, allow)
    if not inspect.isclass(make.func):
        try:
            signature(make).bind()
        except TypeError:
            return make
    return make()


def _primary(default: Score, setting: Any, metrics: Mapping[str, Any]) -> tuple[Score, bool]:
    """Return the primary metric, with the direction of each metric that declares `higher_is_better`.

    The second value is True if only its name tells its direction.
    """
    name, lower = named_metric(setting) or (default.name, None)
    declared = {key: getattr(getattr(each, "func", each), "higher_is_better", None) for key, each in metrics.items()}
    directions = {key: not higher for key, higher in declared.items() if higher is not None}
    known = {} if name in metrics else {**_PERCENTAGES, default.name: default}
    score = known.get(name) or Score(name, label_of(name), lower_is_better=directions.get(name, is_minimized(name)))
    is_fixed = lower is not None or name in directions or (name not in metrics and name in (*known, *BUILT_IN))
    lower = score.lower_is_better if lower is None else lower
    return replace(score, lower_is_better=lower, _directions=directions | {name: lower}), not is_fixed
