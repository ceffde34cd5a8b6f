"""One pass of a model over a set of samples, whose batches a pool may divide among its processes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Any

from kuiper._base.memory.allocator import reusing_large_blocks
from kuiper.data import Dataset, Source
from kuiper.data.source import Batch, cloned, to_device
from kuiper.data.targets import kind_of
from kuiper.learner.evaluation.score_threads import forward_all, scoring_pool
from kuiper.learner.flat import FlatModel
from kuiper.learner.pool.tasks import Task

BATCHES = "evaluation"
_CHUNK = 1000  # outputs of a forward pass
_CHUNK_VALUES = 1 << 22  # input values of a forward pass, for data that is read from disk

Reduce = Callable[[Any, Any, int], Any]
"""(outputs, targets, index of the batch's first sample in the set) -> what is kept of the batch."""


def reduced_batches(
    model: FlatModel,
    data: Dataset,
    source: Source,
    reduce: Reduce,
    prepare: Callable[[Any, Any], Batch] | None = None,
    keeps_much: bool = False,
) -> Iterator[Any]:
    """Run the module as it is on each batch, and iterate over the results of `reduce`, in order.

    Args:
        prepare: changes a batch before the forward pass.
        keeps_much: True if the results of all batches might not fit in memory together.
    """
    pool, size = scoring_pool(model), batch_size(model, data)
    count = -(-len(source) // size)
    parts = [] if keeps_much or not source._reads_by_position else pool.split(BATCHES, count, size)
    if len(parts) < 2:
        with pool.timing(BATCHES, len(source)):
            yield from _reduced(model, source.batches(size), range(0, len(source), size), reduce, prepare)
        return
    tasks, scored = [], model.messages.scored or 0
    for part in parts:
        starts = range(0, len(source), size)[part]
        call = partial(_reduced_at, model, source, starts, reduce, prepare)
        tasks.append(Task(call, [scored], min(len(source), starts.stop) - starts.start, reads_module=True))
    yield from chain.from_iterable(pool.map(BATCHES, tasks))


def _reduced_at(
    model: FlatModel, source: Source, starts: range, reduce: Reduce, prepare: Callable[[Any, Any], Batch] | None
) -> list[Any]:
    with reusing_large_blocks():
        batches = (source._batch_at(start, starts.step) for start in starts)
        return list(_reduced(model, batches, starts, reduce, prepare))


def _reduced(
    model: FlatModel,
    batches: Iterable[Batch],
    starts: range,
    reduce: Reduce,
    prepare: Callable[[Any, Any], Batch] | None,
) -> Iterator[Any]:
    ready = (each if prepare is None else prepare(*each) for each in _on_device(model, batches))
    for start, (outputs, targets) in zip(starts, forward_all(model, ready), strict=False):
        yield reduce(outputs, targets, start)


def batches_of(model: FlatModel, data: Dataset, source: Source) -> Iterator[Batch]:
    """Iterate over a set in order, on the model's device. Random transforms draw the same at every evaluation."""
    return _on_device(model, source.batches(batch_size(model, data)))


def _on_device(model: FlatModel, batches: Iterable[Batch]) -> Iterator[Batch]:
    for batch in batches:
        yield to_device(cloned(batch) if model.behaviour.writes_inputs else batch, model.theta.device)


def batch_size(model: FlatModel, data: Dataset) -> int:
    """Return the number of samples in a forward pass of an evaluation."""
    targets = data.targets
    size = max(1, _CHUNK // targets.shape[1]) if kind_of(targets) == "tokens" else _CHUNK  # one output a token
    if not data.in_memory:
        size = min(size, max(1, _CHUNK_VALUES // data.sample_values))
    return model.eval_batch_size or size
