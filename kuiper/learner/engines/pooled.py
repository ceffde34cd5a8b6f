"""An engine that divides its nodes into tasks, which the model's pool may compute in other processes."""

from dataclasses import replace
from functools import partial

import numpy as np
from torch import Tensor

from kuiper._base.tensors import storage_of
from kuiper.learner.engines.builtin import Batched, Sequential
from kuiper.learner.engines.poisoned import Poisoned
from kuiper.learner.engines.training import Columns, LocalTraining
from kuiper.learner.flat import FlatModel
from kuiper.learner.pool.tasks import Task
from kuiper.optim import State

GRADIENTS, UPDATES = "gradients", "local updates"
Engine = Sequential | Batched | Poisoned


class Pooled:
    """Has the methods of another engine.

    Args:
        unit: tasks begin at multiples of it, so that a batched engine computes the same nodes together.
    """

    def __init__(self, engine: Engine, model: FlatModel, unit: int) -> None:
        self.engine, self._model, self.unit = engine, model, unit

    def gradients(self, thetas: Tensor, nodes: np.ndarray, number: int, rows: Tensor) -> np.ndarray:
        pool, parts = self._model.pool, self._split(GRADIENTS, thetas, rows, 1)
        if len(parts) < 2:
            with pool.timing(GRADIENTS, len(nodes)):
                return self.engine.gradients(thetas, nodes, number, rows)
        out, tasks = pool.writable(rows), []
        for part in parts:
            call = partial(self.engine.gradients, _of(thetas, part), nodes[part], number, out[part])
            tasks.append(Task(call, nodes[part].tolist(), len(nodes[part])))
        losses = np.concatenate(list(pool.map(GRADIENTS, tasks)))
        if out is not rows:
            rows.copy_(out)
        return losses

    def updates(
        self, theta: Tensor, nodes: np.ndarray, numbers: range, training: LocalTraining, rows: Tensor
    ) -> Columns:
        pool, parts = self._model.pool, self._split(UPDATES, theta, rows, len(numbers))
        if len(parts) < 2:
            with pool.timing(UPDATES, len(nodes) * len(numbers)):
                return self.engine.updates(theta, nodes, numbers, training, rows)
        out, tasks = pool.writable(rows), []
        # A task that is repeated must find the optimizer's state unchanged, so it trains on a copy.
        after = {name: pool.writable(each.new_empty(each.shape)) for name, each in (training.state or {}).items()}
        for part in parts:
            state = {name: each[part] for name, each in after.items()}
            arguments = _of(theta, part), nodes[part], numbers, training.at(part), out[part], state
            size = len(nodes[part]) * len(numbers)
            tasks.append(Task(partial(_updates, self.engine, *arguments), nodes[part].tolist(), size))
        columns = list(pool.map(UPDATES, tasks))
        training.keep_state(after, slice(None))
        if out is not rows:
            rows.copy_(out)
        return {name: np.concatenate([each[name] for each in columns]) for name in columns[0]}

    def _split(self, kind: str, thetas: Tensor, rows: Tensor, steps: int) -> list[slice]:
        parts = self._model.pool.split(kind, len(rows), steps, self.unit)
        is_overwritten = len(parts) > 1 and storage_of(thetas) in (storage_of(self._model.theta), storage_of(rows))
        return [slice(None)] if is_overwritten else parts


def _of(thetas: Tensor, part: slice) -> Tensor:
    return thetas if thetas.dim() == 1 else thetas[part]


def _updates(
    engine: Engine,
    theta: Tensor,
    nodes: np.ndarray,
    numbers: range,
    training: LocalTraining,
    rows: Tensor,
    state: State,
) -> Columns:
    if training.state is not None:
        training = replace(training, state={name: state[name].copy_(each) for name, each in training.state.items()})
    return engine.updates(theta, nodes, numbers, training, rows)
