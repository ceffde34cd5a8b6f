"""One round of local training, as federated clients and peers with `local_steps` or `local_epochs` take it."""

import math
from functools import partial
from typing import Any

import numpy as np
import torch

from kuiper.learner import Learner
from kuiper.learner.engines.pooled import UPDATES
from kuiper.learner.engines.training import LocalTraining
from kuiper.learner.personal import PersonalLearner
from kuiper.learner.pool.tasks import Runner, Task
from kuiper.optim import State

Updates = tuple[torch.Tensor, dict[str, np.ndarray]]
"""Updates (k, d) of nodes, and their columns (k,)."""


def steps_per_round(
    learner: Learner, nodes: np.ndarray, local_steps: int, local_epochs: float | None
) -> tuple[np.ndarray, np.ndarray]:
    """Return the steps (n,) of each node, and how many of these only repeat samples and so take no virtual time.

    Epochs are rounded up to whole batches. A node with less than one batch takes one step per epoch.
    """
    if local_epochs is None:
        return np.full(len(nodes), local_steps), np.zeros(len(nodes), np.int64)
    batches = learner.samples(nodes) * local_epochs / learner.batch_size
    needed = np.maximum(np.ceil(batches.round(9)), 1).astype(np.int64)
    steps = np.maximum(needed, math.ceil(round(local_epochs, 9)))
    return steps, steps - needed


def train_round(
    learner: Learner,
    thetas: torch.Tensor,
    nodes: np.ndarray,
    step: int,
    steps_of: np.ndarray,
    training: LocalTraining,
    own: State,
) -> Updates:
    """Train nodes (k,) from one model (d,) or from their own (k, d), each for its number of steps (k,).

    Args:
        own: (k, ...) what the nodes keep, which is advanced in place: the client state of a `PersonalLearner`, or else
            the state of the optimizer; {} for none.
    """
    if (steps_of == steps_of[0]).all():
        return _updates(learner, thetas, nodes, step, int(steps_of[0]), training, own)
    pool, groups, tasks = learner.model.pool, [], []
    rows, columns = pool.empty((len(nodes), learner.size), thetas), dict[str, np.ndarray]()
    for steps in np.unique(steps_of).tolist():
        alike = np.flatnonzero(steps_of == steps)
        for part in pool.split(UPDATES, len(alike), steps, learner.pooled.unit):
            groups.append(index := alike[part])
            group = torch.from_numpy(index).to(rows.device)
            first, state = thetas if thetas.dim() == 1 else thetas[group], {name: own[name][group] for name in own}
            call = partial(_updates_and_state, learner, first, nodes[index], step, steps, training.of(index), state)
            tasks.append(Task(call, nodes[index].tolist(), steps * len(index)))
    is_estimated = len(learner.batches.adversary.estimating(nodes))  # with the server's aggregator
    results = (Runner() if is_estimated else pool).map(UPDATES, tasks)
    for index, ((updates, values), state) in zip(groups, results, strict=True):
        group = torch.from_numpy(index).to(rows.device)
        rows[group] = updates
        for name, tensor in state.items():
            own[name][group] = tensor
        for name, each in values.items():
            columns.setdefault(name, np.empty(len(nodes)))[index] = each
    return rows, columns


def _updates(
    learner: Learner, first: torch.Tensor, nodes: np.ndarray, step: int, steps: int, how: LocalTraining, own: State
) -> Updates:
    """Do `train_round` for nodes that take the same number of steps."""
    batch = (step - 1) * steps + 1
    if isinstance(learner, PersonalLearner):
        return learner.personal_updates(own, first, nodes, range(batch, batch + steps), how)
    terms: dict[str, Any] = {"mu": how.mu, "offsets": how.offsets, "utility": how.utility}
    terms |= {"_state": own} if own else {}
    return learner.updates(first, nodes, batch, steps, how.optimizer, how.lr_scale, **terms)


def _updates_and_state(
    learner: Learner, first: torch.Tensor, nodes: np.ndarray, step: int, steps: int, how: LocalTraining, own: State
) -> tuple[Updates, State]:
    """Do `_updates` as a task, which must leave its arguments unchanged."""
    own = {name: each.clone() for name, each in own.items()}
    return _updates(learner, first, nodes, step, steps, how, own), own
