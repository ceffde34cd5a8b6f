"""The models that DiLoCo's workers train, for the k workers of one process."""

from collections.abc import Callable

import numpy as np
import torch

from kuiper.algorithms.diloco.fragments import Fragment
from kuiper.algorithms.diloco.timetable import Timetable
from kuiper.algorithms.non_finite import finite_models
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.root import ROOT_NODE
from kuiper.compression import ERROR, ErrorFeedback
from kuiper.learner.step import InnerSteps
from kuiper.optim import State
from kuiper.optim.in_place import step_in_place

_GLOBAL, _LOCAL, _INNER = "global model", "local models", "inner "


class Replicas:
    """Each worker's model and inner optimizer, and the global model as the workers last received it.

    Args:
        nodes: (k,) the workers of this process.
        state: see `initial_state`, and the compression errors if there are any. It is updated in place.
        lr_scale: returns the factor of the learning rate at an inner step.
    """

    def __init__(self, job: JobParts, nodes: np.ndarray, state: State, lr_scale: Callable[[int], float]) -> None:
        self._job, self._nodes, self._lr_scale = job, nodes, lr_scale
        self._global, self._local, self._errors = state[_GLOBAL], state[_LOCAL], state.get(ERROR)
        self._inner = {name.removeprefix(_INNER): each for name, each in state.items() if name.startswith(_INNER)}

    @staticmethod
    def initial_state(job: JobParts, workers: int) -> State:
        """Return the state of workers that have not trained yet."""
        local = job.theta.repeat(workers, 1)
        inner = {_INNER + name: each for name, each in job.optimizer.init(local).items()}
        return {_GLOBAL: job.theta.clone(), _LOCAL: local, **inner}

    def merge(self, span: slice, received: torch.Tensor, mixing: float) -> None:
        """Set a fragment of each model to mixing x its own values + (1 - mixing) x the received global ones."""
        self._global[span] = received
        self._local[:, span].sub_(received).mul_(mixing).add_(received)

    def train(self, steps: range) -> np.ndarray:
        """Take inner steps on each worker, and return its mean loss (k,)."""
        lr_scales = [self._lr_scale(step) for step in steps]
        with self._job.learner.model.step.taking(InnerSteps(self._global, lr_scales)):
            return self._train(steps, lr_scales)

    def _train(self, steps: range, lr_scales: list[float]) -> np.ndarray:
        learner, losses = self._job.learner, np.zeros(len(self._nodes))
        # The user's optimizer may draw random numbers for a whole block.
        for block in learner.blocks(len(self._nodes) if steps else 0, widens=not self._job.own_update_rule):
            if learner.model.step.facts.gives_update:
                how = (steps.start, len(steps), self._job.optimizer, 1.0)
                changes, columns = learner.updates(self._local[block], self._nodes[block], *how)
                self._local[block] += changes
                losses[block] = columns["loss"]
                continue
            models, state = self._local[block], {name: each[block] for name, each in self._inner.items()}
            for step, lr_scale in zip(steps, lr_scales, strict=True):
                gradients, loss = learner.gradients(models, self._nodes[block], batch=step)
                _, state = step_in_place(self._job.optimizer, models, gradients, state, lr_scale, out=models)
                losses[block] += loss / len(steps)
            for name, each in self._inner.items():
                each[block] = state[name]
        return losses

    def outer_gradients(self, span: slice) -> torch.Tensor:
        """Return the global fragment minus that of each worker, (k, width)."""
        return self._global[span] - self._local[:, span]

    def restart_diverged(self) -> None:
        """Let workers whose model has NaN or Inf continue from the global model, with a new optimizer."""
        for index in np.flatnonzero(~finite_models(self._local)).tolist():
            self._local[index] = self._global
            if (states := self._job.learner.model.step.states) is not None:
                states.put(int(self._nodes[index]), {})
            for name, each in self._job.optimizer.init(self._global).items():
                self._inner[name][index] = each

    def feedback(self, span: slice) -> ErrorFeedback:
        """Return the error feedback of a fragment."""
        return ErrorFeedback({} if self._errors is None else {ERROR: self._errors[:, span]}, self._nodes)


class RootReplica:
    """A worker's model and inner optimizer on the server. The learner of `job` holds the root data."""

    def __init__(
        self,
        job: JobParts,
        timetable: Timetable,
        fragments: list[Fragment],
        mixing: float,
        lr_scale: Callable[[int], float],
    ) -> None:
        self._job, self._timetable, self._fragments = job, timetable, fragments
        self._mixing, self._lr_scale = mixing, lr_scale
        self.state = Replicas.initial_state(job, 1)

    def row(self, step: int, theta: torch.Tensor, server_state: State) -> torch.Tensor:
        """Train as a worker does for the synchronization of a step, and return the whole outer gradient (d,)."""
        sync, replica = self._timetable.at(step), Replicas(self._job, ROOT_NODE, self.state, self._lr_scale)
        updated = self._fragments[sync.previous].span
        replica.merge(updated, theta[updated], self._mixing)
        replica.train(sync.before)
        [gradient] = replica.outer_gradients(slice(None))
        replica.train(sync.after)
        return gradient
