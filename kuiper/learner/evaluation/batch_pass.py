"""One pass of a model over a set of samples, whose batches a pool may divide among its processes."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, pairwise, takewhile
from typing import Any
from weakref import WeakKeyDictionary

import torch

from kuiper._base.memory.allocator import reusing_large_blocks
from kuiper.data import Dataset, Source
from kuiper.data.source import Batch, cloned, to_device
from kuiper.data.targets import kind_of
from kuiper.data.whole_batch import model_inputs
from kuiper.learner.evaluation.score_threads import forward_all, scoring_pool
from kuiper.learner.flat import FlatModel
from kuiper.learner.module.samplewise import Traced, agree, traced
from kuiper.learner.pool.tasks import Task
from kuiper.tasks._own_step import StepTask
from kuiper.tasks.calling import call_module

BATCHES, _SLICES = "evaluation", "slices of a test batch"
_SLICE, _SLICE_UNIT = 32, 8  # a slice's fewest samples, and the multiple at which it begins, for BLAS's blocks of rows
_MOST_SLICED = 4  # batches of a set
VERIFIED: WeakKeyDictionary[FlatModel, dict[int, str]] = WeakKeyDictionary()
"""By batch size: the operators with which slices have matched a whole batch, or "" if they have not."""
_CHUNK = 1000  # outputs of a forward pass
_CHUNK_VALUES = 1 << 22  # input values of a forward pass, for data that is read from disk

Reduce = Callable[[Any, Any, int], Any]
"""(outputs, targets, index of the batch's first sample in the set) -> what is kept of the batch."""
Prepare = Callable[[Any, Any], Batch] | None


def reduced_batches(
    model: FlatModel,
    data: Dataset,
    source: Source,
    reduce: Reduce,
    prepare: Prepare = None,
    keeps_much: bool = False,
) -> Iterator[Any]:
    """Run the module as it is on each batch, and iterate over the results of `reduce`, in order.

    Args:
        prepare: changes a batch before the forward pass.
        keeps_much: True if the results of all batches might not fit in memory together.
    """
    pool, size = scoring_pool(model), batch_size(model, data)
    every, is_divisible = range(0, len(source), size), source._reads_by_position and not keeps_much
    can_slice = is_divisible and len(every) <= _MOST_SLICED and min(size, len(source)) >= 2 * _SLICE
    if can_slice and len(pool.split(_SLICES, len(source))) > 1 and 2 * len(every) <= pool.width():
        sliced = list(takewhile(bool, (_forward_in_slices(model, source, start, size, prepare) for start in every)))
        if len(sliced) == len(every):
            yield from (reduce(*each) for each in sliced)
            return
    parts = pool.split(BATCHES, len(every), size) if is_divisible else []
    if len(parts) < 2:
        with pool.timing(BATCHES, len(source)), pool.timing(_SLICES, len(source)):
            yield from _reduced(model, source.batches(size), every, reduce, prepare)
        return
    tasks, scored = [], model.messages.scored or 0
    for starts in (every[part] for part in parts):
        call = partial(_reduced_at, model, source, starts, reduce, prepare)
        tasks.append(Task(call, [scored], min(len(source), starts.stop) - starts.start, reads_module=True))
    with pool.timing(_SLICES, len(source)):  # the time that slices have to beat
        yield from chain.from_iterable(pool.map(BATCHES, tasks))


def _forward_in_slices(model: FlatModel, source: Source, start: int, size: int, prepare: Prepare) -> tuple[Any, ...]:
    """Divide one batch among the workers. Return the arguments of `Reduce`, or () if it has to stay whole.

    The first time, the whole batch is computed too. Slices are only used if they are bitwise identical to it.
    """
    length, task = min(size, len(source) - start), model.task
    verified = VERIFIED.setdefault(model, {}).get(length)
    if verified == "" or (isinstance(task, StepTask) and not task.uses_outputs):
        return ()
    count = 1 << (length // (2 * _SLICE)).bit_length()
    firsts = [-(-(length // _SLICE_UNIT) * index // count) * _SLICE_UNIT for index in range(count)]
    edges, step, tasks = [*firsts, length], -(-count // model.pool.width()), []
    for own in [edges[first : first + step + 1] for first in range(0, count, step)] + [[0, length]] * (not verified):
        call = partial(_traced_slices, model, source, start, size, prepare, own, not verified)
        tasks.append(Task(call, [model.messages.scored or 0], own[-1] - own[0], reads_module=True, is_silent=True))
    if (results := model.pool.attempt(_SLICES, tasks)) is None:
        return ()
    parts = [each for traces, _ in results for each in traces]
    is_same = all(each and each.operators == (verified or parts[0].operators) for each in parts)
    is_same = is_same and bool(verified or agree(parts[-1], parts[:count]))
    VERIFIED[model][length] = parts[0].operators if is_same else ""
    if not is_same:
        return ()
    outputs = torch.cat([each.outputs for each in parts[:count]])
    if not isinstance(task, StepTask):
        return outputs, results[0][1], start
    inputs, targets = _prepared(model, source, start, size, prepare)  # The step's loss needs the whole batch.
    return task.with_outputs(model.module, inputs, outputs), targets, start


def _prepared(model: FlatModel, source: Source, start: int, size: int, prepare: Prepare) -> Batch:
    [batch] = _on_device(model, [source._batch_at(start, size)])
    return batch if prepare is None else prepare(*batch)


@reusing_large_blocks()
def _traced_slices(
    model: FlatModel, source: Source, start: int, size: int, prepare: Prepare, edges: list[int], with_checksums: bool
) -> tuple[list[Traced | None], Any]:
    inputs, targets = _prepared(model, source, start, size, prepare)  # Padding and random transforms need all of it.
    if has_step := isinstance(model.task, StepTask):
        inputs = cloned(model_inputs(inputs))
    is_scripted = any(isinstance(layer, torch.jit.ScriptModule) for layer in model.module.modules())
    if is_scripted or type(inputs) is not torch.Tensor or len(inputs) != min(size, len(source) - start):
        return [None], None
    forward = partial(call_module if has_step else model.task.forward, model.module)
    traces = [traced(forward, inputs[first:end], with_checksums) for first, end in pairwise(edges)]
    if has_step and inputs._version:  # The step may read what the model writes to its inputs.
        return [None], None
    return traces, targets if all(traces) and not edges[0] else None


def _reduced_at(model: FlatModel, source: Source, starts: range, reduce: Reduce, prepare: Prepare) -> list[Any]:
    with reusing_large_blocks():
        batches = (source._batch_at(start, starts.step) for start in starts)
        return list(_reduced(model, batches, starts, reduce, prepare))


def _reduced(
    model: FlatModel, batches: Iterable[Batch], starts: range, reduce: Reduce, prepare: Prepare
) -> Iterator[Any]:
    ready = (each if prepare is None else prepare(*each) for each in _on_device(model, batches))
    for start, (outputs, targets) in zip(starts, forward_all(model, ready), strict=False):
        yield reduce(outputs, targets, start)


def batches_of(model: FlatModel, data: Dataset, source: Source) -> Iterator[Batch]:
    """Iterate over a set in order, on the model's device. Random transforms draw the same at every evaluation."""
    return _on_device(model, source.batches(batch_size(model, data)))


def _on_device(model: FlatModel, batches: Iterable[Batch]) -> Iterator[Batch]:
    for batch in batches:
        inputs, targets = cloned(batch) if model.behaviour.writes_inputs else batch
        yield to_device(inputs, model.theta.device), to_device(targets, model.theta.device)


def batch_size(model: FlatModel, data: Dataset) -> int:
    """Return the number of samples in a forward pass of an evaluation."""
    targets = data.targets
    size = max(1, _CHUNK // targets.shape[1]) if kind_of(targets) == "tokens" else _CHUNK  # one output a token
    if not data.in_memory:
        size = min(size, max(1, _CHUNK_VALUES // data.sample_values))
    return model.eval_batch_size or size
