"""SCAFFOLD: control variates against client drift."""

from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.federated.clients import Updates, plain_sgd
from kuiper.algorithms.federated.control_variates import ControlVariates
from kuiper.algorithms.federated.partial_sums import summable
from kuiper.algorithms.parts import JobParts
from kuiper.link import Gathered
from kuiper.optim import State
from kuiper.optim.base import SMALLEST_LR


class Scaffold(ControlVariates):
    """Add c - c_k to the gradients of client k, c_k its mean gradient and c that of all (Karimireddy et al. 2020).

    After a round c_k is the mean gradient of its local steps: algorithm 1, option II, with the update over -lr times
    `SGD.reach` in place of K lr, which makes it right with momentum too. The server sends c beside the model, and
    computes its change of c from the updates alone: clients send no more than in `FedAvg`, and any rule will do.

    With `local_epochs` each client has its own K. The server then aggregates twice: the updates for the model, and for
    c the updates as if all had taken the same number of steps.

    Updates at a learning rate of 0 say nothing about gradients, so such a round keeps all variates.
    """

    def __init__(self, job: JobParts, **base: Any) -> None:
        super().__init__(job, **base)
        counts, of_client = np.unique(self.steps_of, return_inverse=True)
        reaches = np.array([plain_sgd(job.optimizer).reach(steps) for steps in counts.tolist()])[of_client]
        self._steps_differ = len(counts) > 1
        self.reach = float(reaches.mean() if self._steps_differ else reaches[0])
        self._factors = torch.from_numpy(self.reach / reaches)
        self._trained = job.nodes[:0]
        self._normalized_mean: torch.Tensor | None = None

    @cached_property
    def sums(self) -> bool:
        return not self._steps_differ and super().sums

    def message(self, theta: torch.Tensor, state: State) -> torch.Tensor:
        return super().message(torch.cat([theta, state["variate"]]), state)

    def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: State, **terms: Any) -> Updates:
        row, variates = self.current(row, own)
        theta, mean = row.tensor_split((self.job.learner.size,))
        self._trained = nodes
        return super().train(theta, nodes, step, own, offsets=mean - variates, **terms)

    def learn_from(self, rows: torch.Tensor, row: torch.Tensor, step: int, own: State) -> None:
        if self._lr(step) < SMALLEST_LR:
            return
        rows = self._normalized(rows, self._trained) if self._steps_differ else rows
        own["variate"] += self.mean_gradient(rows, step) - row[self.job.learner.size : -1]

    @summable
    def mean_update(self, step: int, updates: Gathered, weights: np.ndarray) -> torch.Tensor:
        if self._steps_differ:
            normalized = replace(updates, rows=self._normalized(updates.rows, updates.nodes))
            if self.job.averages or self.job.rule is None:
                self._normalized_mean = super().mean_update(step, normalized, weights)
            else:  # On a copy: the aggregator's state and recorded weights are those of the model's update.
                f = self._declared(len(updates.nodes))
                self._normalized_mean = self.aggregate(step, normalized, f, self.job.rule.copy())
        return super().mean_update(step, updates, weights)

    def correct(self, step: int, change: torch.Tensor, clients: int, state: State) -> tuple[torch.Tensor, State]:
        if self._lr(step) < SMALLEST_LR:
            return change, {"variate": state["variate"]}
        part = clients / len(self.job.nodes)
        gradient = self.mean_gradient(change if self._normalized_mean is None else self._normalized_mean, step)
        return change, {"variate": state["variate"] + part * (gradient - state["variate"])}

    def _normalized(self, updates: torch.Tensor, nodes: np.ndarray) -> torch.Tensor:
        """Scale the updates (k, d) of clients (k,) from their own numbers of steps to `reach`."""
        return updates * self._factors[nodes, None].to(updates)

    def mean_gradient(self, updates: torch.Tensor, step: int) -> torch.Tensor:
        """Return the mean gradient (..., parameters), c - c_k included, that updates (..., d) are made of."""
        return updates[..., : self.job.learner.parameters] / (-self._lr(step) * self.reach)

    def _lr(self, step: int) -> float:
        return self.job.optimizer.lr * self.lr_scale(step)
