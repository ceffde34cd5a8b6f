"""The part of the self-check that scores one batch with equal weights, through kuiper and on a plain loop's module."""

import math
import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from kuiper._base.score.names import is_from
from kuiper._base.tensors import named_tensors
from kuiper.boundary.sandbox import sandbox
from kuiper.boundary.seeding import seed_with_gpu
from kuiper.data import Dataset, Source
from kuiper.data.source import Batch, cloned
from kuiper.learner import FlatModel
from kuiper.learner.evaluation.evaluate import EVALUATION_KEY, estimate_statistics, evaluate, scoring_passes
from kuiper.learner.evaluation.user_metrics import EvaluationBatches
from kuiper.runtime.build.user_code import UserCode
from kuiper.tasks._own_step import StepTask

Scores = dict[str, Any]


class OneBatch(Source):
    """A set that is always read whole. It holds training samples, since a worker may have no test set."""

    def __init__(self, batch: Batch, size: int) -> None:
        self._batch, self._size = batch, size

    def __len__(self) -> int:
        return self._size

    def take(self, indices: np.ndarray | None = None, key: int = 0) -> Batch:
        return cloned(self._batch)


@dataclass(frozen=True)
class Scored:
    """The scores that kuiper gives to some weights, and what is needed to score these again.

    Attributes:
        reestimated: names of the layers whose statistics came from the samples.
    """

    scores: Scores
    samples: OneBatch
    classes: int
    weights: Mapping[str, Tensor]
    reestimated: list[str]


def through_kuiper(model: FlatModel, theta: Tensor, samples: OneBatch, classes: int) -> Scored:
    """Score theta (d,) as an evaluation does. The scores are empty if that fails."""
    scores: Scores = {}
    model.eval_batch_size = len(samples)
    trusted = [torch.arange(len(samples))]
    with _attempt():
        scores = evaluate(model, theta, Dataset.from_sources(samples, samples, classes), trusted)
    layers = [name for name, layer in model.module.named_modules() if layer in model.reestimated]
    return Scored(scores, samples, classes, model.unflatten(theta.cpu()), layers)


@torch.no_grad()
def plainly(code: UserCode, module: nn.Module, like: Scored) -> Scores:
    """Load the same weights into a module that a plain loop has trained, and score it. This may change the module."""
    task, samples, tensors = code.task, like.samples, named_tensors(module)
    for name, values in like.weights.items():
        tensors[name].copy_(values if tensors[name].is_floating_point() else values.round())
    if code.step is not None:
        code.step.bind(module, like.classes)
    module.eval()

    def read() -> Iterator[Batch]:
        yield samples.take()

    scores: Scores = {}
    with _attempt():
        if isinstance(task, StepTask):  # It learns how its targets are aligned.
            inputs, targets = samples.take()
            with sandbox(module):
                task.check(task.forward(module, inputs), targets, like.classes)
            seed_with_gpu(EVALUATION_KEY)
        layers: list[Any] = [module.get_submodule(name) for name in like.reestimated]
        if layers:
            estimate_statistics(module, layers, scoring_passes(task, module, read, samples, len(samples)))
            module.eval()
        if not (isinstance(task, StepTask) and task.scores_nothing):
            inputs, targets = samples.take()
            with sandbox(module):
                scores = task.scores(task.sums(task.forward(module, inputs), targets))
        if (own := getattr(task, "_user_metrics", None)) is not None:
            with sandbox(module, EVALUATION_KEY):
                scores = scores | own.evaluated(module, EvaluationBatches(read, samples, len(samples)))
        replaced = {} if own is None else own.metrics  # They get only the predictions, and are not computed again.
        return {name: value for name, value in scores.items() if not any(is_from(name, entry) for entry in replaced)}
    return {}


def differing(first: Scores, second: Scores, tolerance: float) -> list[str]:
    """Return the names of the finite numbers that both have, and that differ by more than a part of their size."""
    pairs = {name: (value, second.get(name)) for name, value in first.items()}
    return [
        name
        for name, pair in pairs.items()
        if all(isinstance(each, float) and math.isfinite(each) for each in pair)
        if not math.isclose(pair[0], pair[1] or 0.0, rel_tol=tolerance, abs_tol=tolerance / 100)
    ]


@contextmanager
def _attempt() -> Iterator[None]:
    """Ignore errors: a metric may need more than one batch, and the job's first evaluation reports all others."""
    seed_with_gpu(EVALUATION_KEY)
    with suppress(Exception), warnings.catch_warnings(action="ignore"):
        yield
