"""Asynchronous federated learning with a buffer: FedBuff (Nguyen et al. 2022)."""

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from statistics import fmean
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.checkpointing import Stateful
from kuiper.algorithms.federated.fedavg import FedAvg
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.server import Server
from kuiper.errors import SpecError
from kuiper.link import STEP, Channel, Gathered, Link
from kuiper.link.in_flight import Working
from kuiper.topology import Exchange

IN_FLIGHT = "in flight "
"""Prefix of the work of clients in a checkpoint."""


class FedBuff(FedAvg):
    """Keep `concurrency` clients at work, and step whenever `buffer` updates have come, from whatever model.

    A round is one step of the server. An update that was made from the model of s rounds ago has weight 1/sqrt(1 + s),
    times its samples with `weighting: samples`. A client that ends is followed by another at once, which begins from
    the newest model. Where all clients are equally fast, and as many work as the buffer holds, it is `FedAvg`.

    `average` divides the weighted sum by the undiscounted weights, which is K by default, so a stale buffer takes a
    shorter step. Other aggregators are not damped; one that takes `samples` gets the discounted weights.

    Running statistics are not stale changes added to newer values: they become the mean of the clients' own values.

    On the virtual clock, a client's function is called only once its update counts, with the model and the message of
    the round in which the client began. An update that is dropped therefore leaves the client's state as it was.

    Args:
        buffer: K, updates of a step.
        concurrency: M, clients at work at once.
        max_staleness: an update from the model of more rounds ago does not count.
    """

    in_flight: Working

    trains_ahead = True

    def __init__(
        self, job: JobParts, *, buffer: int = 10, concurrency: int = 20, max_staleness: int = 20, **base: Any
    ) -> None:
        super().__init__(job, clients_per_round=buffer, overcommit=1.0, **base)
        self.concurrency = concurrency
        self.max_staleness = max_staleness
        self._rows_by_step: dict[int, torch.Tensor] = {}
        """The rows that the updates of this round may have begun from. They are kept only if the server needs them."""

    @property
    def _rebases(self) -> bool:
        return self.job.learner.has_statistics

    @cached_property
    def update(self) -> Channel:
        channel, has_upload = super().update, "upload" in self._training_step.facts.takes
        return replace(channel, collected=True, attached=channel.attached if has_upload else 0)

    @cached_property
    def model(self) -> Channel:
        return replace(super().model, asynchronous=True)

    def stateful_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        parts = super().stateful_parts(role, nodes)
        return {**parts, IN_FLIGHT: self.in_flight} if role == "serve" else parts

    def warm_up(self) -> None:
        if self._personal is not None:  # clients answer for older rounds, so no checkpoint matches their state
            raise SpecError(
                "asynchronous clients cannot keep private tensors or optimizer state",
                "derive the algorithm from FedAvg instead of FedBuff",
                key="algorithm",
            )
        super().warm_up()

    def _own_state_refusal(self) -> str:
        if self.job.counts_known:
            return super()._own_state_refusal()
        return "no checkpoint matches the state of asynchronous clients on the wall clock (`clock: virtual` keeps it)"

    def _check_own_code(self) -> None:
        if (step := self._training_step).facts.keeps_for_statistics:  # Stored runs have no checkpoints of such clients.
            step.facts = replace(step.facts, keeps="")
        super()._check_own_code()

    async def serve(self, link: Link) -> None:
        self.in_flight = link.in_flight
        self.in_flight.keeps_models = self.job.own_server is not None or self._rebases
        await super().serve(link)

    async def ask_cohort(self, link: Link, step: int, row: torch.Tensor) -> Gathered:
        """Let clients begin in place of those that are done, and return the first updates that come."""
        phase, seed, working = self.job.recorder.phase, self.job.seed, self.in_flight.working
        free = self.in_flight.free(await self.available(link, 1), self.concurrency)
        now = self.selector.select(step, max(0, self.concurrency - len(working)), free, seed)
        next_ones = self.selector.select(step, self.wanted - 1, np.setdiff1d(free, now, assume_unique=True), seed)
        asked = np.concatenate([now, next_ones])
        if self.in_flight.keeps_models:
            self._rows_by_step = self.in_flight.models | {step: row}
        rows, more = self._with_messages(step, row, asked)
        with phase("communicate"):
            star = Exchange(asked, np.repeat(link.nodes, len(asked)))
            await link.send(self.model, step, link.nodes, rows, along=star, **more)
        with phase("wait"):
            return await link.collect(self.update, self.wanted, self.concurrency, step - self.max_staleness)

    def _origins(self, step: int, updates: Gathered) -> list[tuple[torch.Tensor, int]]:
        rows, size = self._rows_by_step, self.job.learner.size
        return [(rows[sent][:size], step - sent) for sent in map(int, updates.columns[STEP])]

    def _work_behind(self, step: int, counted: Gathered) -> tuple[float | np.ndarray, float, float]:
        """A client trains with the learning rate of the round in which it began."""
        began = counted.columns[STEP][self.honest(counted.nodes)].tolist() or [step]
        scale = fmean(self.lr_scale(int(each)) for each in began)
        return self._planned_work(step)[0], scale, scale

    def _record_outcome(self, server: Server, measured: dict[str, Any]) -> None:
        self._rows_by_step = {}  # before the evaluation needs memory
        super()._record_outcome(server, measured)

    def weights(self, step: int, updates: Gathered) -> np.ndarray:
        weights, is_weighted = super().weights(step, updates), self.job.averages or self._takes_samples
        return weights / np.sqrt(1 + self.staleness(step, updates)) if is_weighted else weights

    def _change(self, server: Server) -> torch.Tensor:
        if not self.job.averages:
            return super()._change(server)
        assert server.weights is not None
        undiscounted = server.weights * np.sqrt(1 + self.staleness(server.step, server.usable))
        change = super()._change(server).clone()
        change[: self.job.learner.parameters] *= float(server.weights.sum() / undiscounted.sum())
        return change

    def staleness(self, step: int, updates: Gathered) -> np.ndarray:
        """Return by how many rounds the model of each update (m,) is older than this one's."""
        return step - updates.columns[STEP]

    def described(self, step: int, updates: Gathered) -> dict[str, list[float]]:
        return super().described(step, updates) | {"staleness": self.staleness(step, updates).tolist()}
