"""Scores of a model on the test set, and on the validation set where there is one."""

import logging
import math
import operator
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np
import torch
from torch import nn

from kuiper import random
from kuiper._base.memory.allocator import reusing_large_blocks
from kuiper._base.score import ATTACK_SUCCESS
from kuiper.attacks.poisoning import Poisoning
from kuiper.boundary.functions import TRAIN_STEP
from kuiper.boundary.sandbox import sandbox
from kuiper.boundary.seeding import seeded
from kuiper.data import Dataset, Source
from kuiper.data.masking import hide
from kuiper.data.sampling import stratified_order
from kuiper.data.source import Batch, TensorSource, to_device
from kuiper.data.targets import class_of
from kuiper.errors import SpecError
from kuiper.learner.batches import Batches
from kuiper.learner.evaluation.batch_pass import batch_size, batches_of, reduced_batches
from kuiper.learner.evaluation.score_threads import operator_threads, scoring_pool
from kuiper.learner.evaluation.user_metrics import EvaluationBatches, UserMetrics, leaving_out
from kuiper.learner.flat import FlatModel
from kuiper.learner.module.batch_norm import Moments, average_moments, batch_moments, reestimate
from kuiper.learner.pool.tasks import Task as PoolTask
from kuiper.tasks import Classification, Task
from kuiper.tasks._own_step import StepTask
from kuiper.tasks.calling import select

log = logging.getLogger(__name__)

_TRUSTED = 2000  # training samples from which BatchNorm statistics are re-estimated
_BATCH = 250  # of them a forward pass
EVALUATION_KEY = int(random.keys(0, "evaluation"))
_STATISTICS, _NODES = "BatchNorm statistics", "scores of one model at nodes"
_LAST_PUT: WeakKeyDictionary[FlatModel, tuple[Any, ...]] = WeakKeyDictionary()
_NO_METRICS = UserMetrics(None, {})


class Scored(NamedTuple):
    """All metrics of a model on some samples, and the names of those that the user's `evaluate` has returned."""

    values: dict[str, Any]
    returned: Sequence[str] = ()


def trusted_batches(labels: torch.Tensor, seed: int) -> list[torch.Tensor]:
    """Draw batches of indices of the training samples from which BatchNorm statistics are re-estimated.

    They are drawn by seed and spread over the classes, each batch by itself: files are often sorted by class,
    and the variance within a class is not that of the set. Batches are of one size (or one less), because
    every batch counts the same.

    Args:
        labels: (N,) of the training set.
        seed: of the job.
    """
    order = stratified_order(labels.cpu().numpy(), seed, "trusted samples")[:_TRUSTED]
    batches = np.array_split(order, -(-len(order) // _BATCH))
    return [torch.from_numpy(batch).to(labels.device) for batch in batches if len(batch) > 1]


@torch.no_grad()
def evaluate(
    model: FlatModel,
    theta: torch.Tensor,
    data: Dataset,
    trusted: list[torch.Tensor],
    by_class: Collection[str] = (),
    poisoning: Poisoning | None = None,
    of_client: bool = False,
) -> dict[str, Any]:
    """Return the task's and the user's scores of theta (d,) on the test set; `validation_...` of the validation set.

    It computes in float32, so that runs of any precision compare.

    Args:
        trusted: batches of indices of these samples, from `trusted_batches`.
        by_class: more scores. `confusion`: samples of the test set by class (rows) and by what the model takes them for
            (columns), a matrix (classes, classes) int64. `per_class`: percent (classes,) of the samples of each class
            that it gets right, nan of a class without any.
        poisoning: adds `attack_success_rate` for its trigger.
        of_client: True if the test set is that of one client, see `_scores`.
    """
    put(model, theta, data, trusted)
    counts = torch.zeros(data.classes, data.classes, dtype=torch.int64) if by_class else None
    with operator_threads(model), reusing_large_blocks():
        scores = _scores(model, data, data.test, poisoning, counts, of_client).values
        if counts is not None:
            found = {"confusion": counts.numpy(), "per_class": (100.0 * counts.diag().double() / counts.sum(1)).numpy()}
            scores |= {name: found[name] for name in by_class}
        if data.validation is not None:
            held_out = _scores(model, data, data.validation, poisoning).values
            scores |= {f"validation_{name}": value for name, value in held_out.items()}
    return scores


@torch.no_grad()
def evaluate_samples(
    model: FlatModel,
    theta: torch.Tensor,
    data: Dataset,
    trusted: list[torch.Tensor],
    samples: Source,
    poisoning: Poisoning | None = None,
) -> Scored:
    """Return all metrics of theta (d,) on samples of one client."""
    put(model, theta, data, trusted)
    with operator_threads(model), reusing_large_blocks():
        return _scores(model, data, samples, poisoning, of_client=True)


@torch.no_grad()
def put(model: FlatModel, theta: torch.Tensor, data: Dataset, trusted: list[torch.Tensor]) -> None:
    """Give the module the parameters theta (d,), and put it in evaluation mode.

    BatchNorm uses the statistics in theta; where theta holds none, they are re-estimated from training samples,
    because a model that was aggregated from many nodes has no statistics of its own.
    """
    model.load(theta)
    model.seed(EVALUATION_KEY)  # for models that also draw in eval mode
    for name, statistic in model.statistics.items():
        if name.endswith("running_var"):
            statistic.clamp_(min=0)  # a mix that extrapolates, or an attack, can make it negative
    _estimate_batchnorm(model, data.train, trusted)
    model.module.eval()
    if model.reestimated:
        _LAST_PUT[model] = data, trusted, model.messages.scored, _buffers(model)


def is_put(model: FlatModel, theta: torch.Tensor, data: Dataset, trusted: list[torch.Tensor]) -> bool:
    """Return True if the module still has the re-estimated statistics of a `put` with these arguments."""
    if model not in _LAST_PUT or not all(map(operator.is_, _LAST_PUT[model], (data, trusted, model.messages.scored))):
        return False
    return torch.equal(_LAST_PUT[model][-1], _buffers(model)) and torch.equal(theta.to(model.theta), model.theta)


def _buffers(model: FlatModel) -> torch.Tensor:
    """Return the running buffers and BatchNorm's counts, which change whenever the model is loaded or trained."""
    counts: list[Any] = [layer.num_batches_tracked for layer in model.reestimated]
    return torch.cat([each.flatten().to(model.theta) for each in (*model.statistics.values(), *counts)])


@torch.no_grad()
def evaluate_nodes(
    model: FlatModel,
    theta: torch.Tensor,
    data: Dataset,
    trusted: list[torch.Tensor],
    part: str,
    shards: Sequence[np.ndarray],
    seed: int,
    poisoning: Poisoning | None = None,
) -> list[Scored]:
    """Return all metrics of theta (d,) on the samples of each of some nodes, without augmentation.

    Args:
        part: 'test' for samples of the test set; others are of the training set.
        shards: indices of the samples of each node.
        seed: of the job, by which masked tokens are drawn; the same at every evaluation.
    """
    put(model, theta, data, trusted)
    with operator_threads(model):
        each = _scores_of_nodes(model, data, part, shards, seed)
        if poisoning is not None:
            source = data.test if part == "test" else data.train_as_test
            for scored, shard in zip(each, shards, strict=True):
                scored.values.update(_attack_scores(model, data, source.subset(shard), poisoning))
    return each


@torch.no_grad()
def training_loss(
    model: FlatModel, theta: torch.Tensor, batches: Batches, trusted: list[torch.Tensor], node: int
) -> float:
    """Return the loss of theta (d,) on all samples of a node, with their label noise and augmentation."""
    put(model, theta, batches.data, trusted)
    size, total = batches.batch_size, dict[str, Any]()
    remaining = range(batches.sizes[node], 0, -size)
    first_epoch = next(batches.walks(np.array([node]), range(1, len(remaining) + 1)))
    with sandbox(model.module if model.step.facts.key == TRAIN_STEP else None):
        for batch, count in zip(first_epoch, remaining, strict=True):
            inputs, targets = select(batch, slice(count), size)  # The last batch continues into the next epoch.
            total = _added(total, model.task.sums(model.task.forward(model.module, inputs), targets))
    return model.task.scores(total)["loss"]


def _scores_of_nodes(
    model: FlatModel, data: Dataset, part: str, shards: Sequence[np.ndarray], seed: int
) -> list[Scored]:
    """Give each node batches of its own, because padding and batch statistics depend on the rest of a batch."""
    source = data.test if part == "test" else data.train_as_test
    if source.independent and data.masked and part != "test":  # in the test set they are hidden already
        source = TensorSource(*hide(*source.take(np.concatenate(shards)), data.masked, data.vocabulary, seed, 0, 0))
        shards = np.split(np.arange(len(source)), np.cumsum([len(shard) for shard in shards[:-1]], dtype=int))
    score, scored = partial(_scores, model, data, of_client=True), [model.messages.scored or 0]
    tasks = [PoolTask(partial(score, source.subset(shard)), scored, len(shard), reads_module=True) for shard in shards]
    return list(scoring_pool(model).map(_NODES, tasks))


def _scores(
    model: FlatModel,
    data: Dataset,
    source: Source,
    poisoning: Poisoning | None = None,
    confusion: torch.Tensor | None = None,
    of_client: bool = False,
) -> Scored:
    """Score the model with its present parameters, in evaluation mode.

    Args:
        confusion: (C, C), in which samples are counted.
        of_client: True for the samples of one client. A metric that raises is then left out, unless it is primary.

    Raises:
        SpecError: the primary metric is not among the scores.
    """
    task, batches = model.task, partial(batches_of, model, data, source)
    own: UserMetrics = getattr(task, "_user_metrics", _NO_METRICS)
    task_scores = not (isinstance(task, StepTask) and task.scores_nothing)
    total: dict[str, Any] = {}
    own.reset()
    needs_outputs = task_scores or own.metrics or confusion is not None
    reduce = partial(_batch_results, model, task_scores, bool(own.metrics), 0 if confusion is None else len(confusion))
    keeps_much = bool(own.metrics) and source.labels is None  # predictions for each token or pixel
    may_change = model.behaviour.running or (model.step.facts.key == TRAIN_STEP and task_scores)
    with sandbox(model.module if may_change else None):
        results = reduced_batches(model, data, source, reduce, keeps_much=keeps_much) if needs_outputs else ()
        for sums, for_metrics, pairs in results:
            total = _added(total, sums)
            if own.metrics and len(for_metrics[0]):
                own.update(*for_metrics)
            if confusion is not None:
                confusion += pairs.bincount(minlength=confusion.numel()).view_as(confusion).cpu()
    scores = task.scores(total) if task_scores else {}
    evaluated: dict[str, float] = {}
    if own.evaluate or own.metrics:
        with sandbox(model.module if own.evaluate else None, EVALUATION_KEY):
            size = batch_size(model, data)
            given = EvaluationBatches(batches, source, size, read_on_cpu=partial(source.batches, size))
            with leaving_out(task, of_client and task.leading.name in own.metrics):
                evaluated = own.evaluated(model.module, given)
            computed = own.compute(task.leading.name if of_client else "")
            scores = scores | evaluated | computed
            evaluated = {name: value for name, value in evaluated.items() if name not in computed}
    if task.leading.name not in scores:
        remedy = "name one of these: `primary_metric: NAME`, or `primary_metric: {NAME: min}` if lower is better"
        if isinstance(task, StepTask) and task.scored_as is None:
            remedy = f"write `task: classification` to record accuracy and loss beside your own scores, or {remedy}"
        raise SpecError(
            f"is {task.leading.name}, and the evaluation gives only {', '.join(scores)}", remedy, key="primary_metric"
        )
    return Scored(scores | _attack_scores(model, data, source, poisoning), list(evaluated))


def _batch_results(
    model: FlatModel, task_scores: bool, has_metrics: bool, classes: int, outputs: Any, held: Any, start: int
) -> tuple[Mapping[str, Any], Any, Any]:
    """Return the task's sums, the arguments of the user's metrics, and each sample's cell of a confusion matrix."""
    task, for_metrics = model.task, None
    sums = task.sums(outputs, held) if task_scores else {}
    if has_metrics:
        targets = task.scored_targets(held) if isinstance(task, StepTask) else held
        for_metrics = _labelled(model, _predictions(model, outputs), targets)
    cells = _cells(classes, *_labelled(model, _by_class(model, outputs), class_of(held))) if classes else None
    return sums, for_metrics, cells


def _labelled(model: FlatModel, predictions: torch.Tensor, targets: Any) -> tuple[torch.Tensor, Any]:
    """Leave out the samples whose labels classification ignores."""
    task = getattr(model.task, "scored_as", model.task)
    if not isinstance(task, Classification) or (counted := task.counted(targets, predictions.shape[1])).all():
        return predictions, targets
    return predictions[counted], targets[counted]


def _predictions(model: FlatModel, outputs: Any) -> torch.Tensor:
    return outputs.logits if isinstance(model.task, StepTask) else model.task.predictions_in(outputs)


def _by_class(model: FlatModel, outputs: Any) -> torch.Tensor:
    """Return values (B, C) whose largest is the predicted class, also for the single logit of a binary task."""
    values = _predictions(model, outputs)
    if (probabilities := getattr(model.task, "_probabilities", None)) is not None:
        values = probabilities(values)
    return torch.stack([1 - values, values], 1) if values.dim() == 1 else values


def _cells(classes: int, logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    if logits.shape[1] != classes:
        raise SpecError(
            f"the model has {logits.shape[1]} outputs, and the data has {classes} classes",
            "give the model one output per class, or leave out per_class and confusion",
            key="scores",
        )
    return labels * classes + logits.argmax(1)


def _attack_scores(model: FlatModel, data: Dataset, source: Source, poisoning: Poisoning | None) -> dict[str, float]:
    """Return the percentage of triggered samples that are classified as the target, among those of other classes."""
    if poisoning is None:
        return {}
    reduce, prepare = partial(_hits, model, poisoning), partial(_triggered, poisoning)
    hits, others = map(sum, zip(*reduced_batches(model, data, source, reduce, prepare), strict=True))
    return {ATTACK_SUCCESS.name: 100.0 * hits / others if others else math.nan}


def _triggered(poisoning: Poisoning, inputs: Any, labels: torch.Tensor) -> Batch:
    return poisoning.trigger(inputs, len(labels)), labels


def _hits(model: FlatModel, poisoning: Poisoning, outputs: Any, labels: Any, start: int) -> tuple[int, int]:
    """Return how many samples of other classes are classified as the target, and how many there are."""
    values, classes = _labelled(model, _by_class(model, outputs), class_of(labels))
    largest, other = values.max(1), classes != poisoning.target
    return int((other & (largest.indices == poisoning.target) & ~largest.values.isnan()).sum()), int(other.sum())


def _added(total: Mapping[str, Any], sums: Mapping[str, Any]) -> dict[str, Any]:
    """Add numbers and tensors, and concatenate lists."""
    return {name: total.get(name, [] if isinstance(value, list) else 0.0) + value for name, value in sums.items()}


def _estimate_batchnorm(model: FlatModel, source: Source, batches: list[torch.Tensor]) -> None:
    """Re-estimate the statistics of `model.reestimated` on batches of indices.

    Raises:
        SpecError: the user's functions score the model without calling any of these layers.
    """
    if not (model.reestimated and batches):
        return
    if most := model.eval_batch_size:  # BatchNorm needs two samples
        batches = [part for one in batches for part in one.tensor_split(min(-(-len(one) // most), len(one) // 2))]
    indices = [batch.cpu().numpy() for batch in batches]
    passes = _passes(model, source, indices)
    estimate = estimate_statistics if model.step.facts.key or len(passes) > 1 else reestimate
    only_evaluate = len(passes) == 1 and getattr(model.task, "_user_metrics", _NO_METRICS).evaluate
    if not only_evaluate and _first_pass_in_pool(model, source, indices):
        pending = [layer for layer in model.reestimated if not layer.num_batches_tracked]
        blank = estimate(model.module, pending, passes[1:]) if pending else []
    else:
        with scoring_pool(model).timing(_STATISTICS, sum(map(len, indices))), reusing_large_blocks():
            blank = estimate(model.module, model.reestimated, passes)
    if len(blank) == len(model.reestimated) and model.step.facts.key:
        raise SpecError(
            f"is reestimate, and scoring the model calls none of its BatchNorm layers, such as {blank[0]}",
            "write `buffers: aggregate`, which keeps the statistics from training",
            key="buffers",
        )
    if blank and not model.has_blank_statistics:
        model.has_blank_statistics = True
        log.warning(
            "buffers: scoring the model does not call the BatchNorm layers %s, so they are saved with blank "
            "statistics; `buffers: aggregate` keeps those from training",
            ", ".join(blank),
        )


def _passes(model: FlatModel, source: Source, indices: list[np.ndarray], first: int = 0) -> list[Callable[[], Any]]:
    def read() -> Iterator[Batch]:
        for number, index in enumerate(indices, first):
            yield to_device(source.take(index, int(random.keys(0, "trusted transforms", number))), model.theta.device)

    return scoring_passes(model.task, model.module, read, source.subset(np.concatenate(indices)), len(indices[0]))


def _first_pass_in_pool(model: FlatModel, source: Source, indices: list[np.ndarray]) -> bool:
    """Divide the batches of the first pass among the pool's workers. Return False if this process must compute it."""
    pool, tasks = scoring_pool(model), []
    if len(parts := pool.split(_STATISTICS, len(indices), len(indices[0]))) < 2:
        return False
    for layer in model.reestimated:  # Tasks must leave the statistics as they find them.
        layer.reset_running_stats()
    for part in parts:
        call = partial(_moments, model, source, indices[part], part.start)
        tasks.append(PoolTask(call, [model.messages.scored or 0], sum(map(len, indices[part])), reads_module=True))
    for moments in (results := pool.attempt(_STATISTICS, tasks)) or ():
        average_moments(model.reestimated, moments)
    return results is not None


@reusing_large_blocks()
def _moments(model: FlatModel, source: Source, indices: list[np.ndarray], first: int) -> Moments:
    return batch_moments(model.module, model.reestimated, _passes(model, source, indices, first)[0])


def estimate_statistics(module: nn.Module, layers: Sequence[Any], passes: Sequence[Callable[[], Any]]) -> list[str]:
    """Do `reestimate` with passes of the user's code, and undo all else that these change."""
    statistics = {buffer for layer in layers for buffer in layer.buffers()}
    with sandbox(module, spared=[name for name, buffer in module.named_buffers() if buffer in statistics]):
        return reestimate(module, layers, passes)


def scoring_passes(
    task: Task, module: nn.Module, read: Callable[[], Iterator[Batch]], samples: Source, batch_size: int
) -> list[Callable[[], Any]]:
    """Return one function for each way in which scoring calls the module, which does so on all batches of `read`.

    The model's predictions come first, then the loss of a `train_step` or the user's `evaluate`.
    """
    own: UserMetrics = getattr(task, "_user_metrics", _NO_METRICS)

    def forward(module: nn.Module, inputs: Any, targets: Any) -> None:
        task.forward(module, inputs)

    def on_all_batches(call: Callable[[nn.Module, Any, Any], Any]) -> None:
        for inputs, targets in read():
            call(module, inputs, targets)

    @seeded(EVALUATION_KEY)
    def own_evaluation() -> None:
        own.evaluated(module, EvaluationBatches(read, samples, batch_size))

    calls = task.model_calls(bool(own.metrics)) if isinstance(task, StepTask) else [forward]
    return [*(partial(on_all_batches, call) for call in calls), *([own_evaluation] if own.evaluate else [])]
