"""Federated averaging (McMahan et al. 2017, algorithm 1), with a server optimizer."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import torch

from kuiper.aggregation.sums import divided
from kuiper.algorithms.base import WEIGHT
from kuiper.algorithms.federated.base import FederatedMethod
from kuiper.algorithms.federated.clients import summable
from kuiper.algorithms.server import Server
from kuiper.link import Gathered, Link
from kuiper.optim import State


class FedAvg(FederatedMethod):
    """theta <- theta + sum over k of (n_k / n) (theta_k - theta), with theta_k trained on client k from theta.

    A variant overrides `message` (what the server sends), `train` (what a client does), or one of the methods below.
    """

    async def serve(self, link: Link) -> None:
        if self.job.central_dp is not None:
            return await self._serve_privately(link)
        async for step, server in self.server_steps(link, self.server_optimizer.init(self.job.theta)):
            # 1. Make the message.
            row = self.message(server.theta, server.state)
            # 2. Let the clients train on it. The user's `server_message` and uploads travel beside the weights.
            answers = await self.ask(link, step, row)
            with self.aggregating(server, answers) as updates:
                # 3. Aggregate the updates.
                server.weights = self.weights(step, updates)
                server.aggregate = self.mean_update(step, updates, server.weights)
                # 4. Take the algorithm's step. `server_steps` then applies `server_update`, and records the round.
                self._apply(server, len(updates.nodes))
            del row, answers, updates  # before the next round allocates its own

    async def _serve_privately(self, link: Link) -> None:
        """Run DP-FedAvg (McMahan et al. 2018). The model sees only noised means, and not the size of a cohort."""
        rounds = self._private_rounds
        rounds.announce()
        async for step, server in self.server_steps(link, self.server_optimizer.init(self.job.theta)):
            row = self.message(server.theta, server.state)
            answers = await self.ask_all(link, step, row, rounds.cohort(step))
            server.answers = server.usable = self._opened(link, step, answers)
            del answers
            server.loss = self.honest_loss(server.answers)
            if not rounds.exhausted:
                with self.job.recorder.phase("aggregate"):
                    server.aggregate = rounds.release(step, server.answers.rows)
                    self._apply(server, self.wanted)
            else:
                server.aggregate = torch.zeros_like(server.theta)

    def _apply(self, server: Server, clients: int) -> None:
        """Step the server's model along the aggregate of so many clients."""
        change, corrected = self.correct(server.step, server.aggregate, clients, server.state)
        server.theta, moved = self.server_step(server.theta, change, server.state)
        server.state = {**server.state, **corrected, **moved}

    @summable
    def weights(self, step: int, updates: Gathered) -> np.ndarray:
        """Return the weights (m,) of updates in the mean; equal ones for an aggregator that takes no `samples`."""
        by_samples = (self.job.averages or self._takes_samples) and self.weighting == "samples"
        return updates.columns["samples"] if by_samples else np.ones(len(updates.nodes))

    @summable
    def mean_update(self, step: int, updates: Gathered, weights: np.ndarray) -> torch.Tensor:
        """Return the mean update (d,), or the aggregate of the rule."""
        if not self.job.averages:
            updates = replace(updates, columns=updates.columns | {WEIGHT: weights})
            return self.aggregate(step, updates, self._declared(len(updates.rows)))
        weights = weights / self.unit_weight
        total = updates.rows[0] if self.sums else self.job.learner.weighted_sum(updates.rows, weights)
        is_last_use = not self.sums or type(self).__module__.startswith("kuiper.")  # A subclass may read the sum again.
        return divided(total, weights.sum(), self.job.theta.dtype, in_place=is_last_use)

    def correct(self, step: int, change: torch.Tensor, clients: int, state: State) -> tuple[torch.Tensor, State]:
        """Return the change (d,) of the model, and the server's new state, from the mean update of so many clients."""
        return change, {}
