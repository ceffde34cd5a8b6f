"""Federated averaging (McMahan et al. 2017) with overcommitment (Bonawitz et al. 2019).

A variant changes one or two methods: `train` is what a client does, `mean_update` and `correct` make one change of the
updates that the server got, and `message` is what the server sends.

Where updates are only ever added, a process sends the sum over its clients, and holds few updates at once. The bits are
those of single updates, wherever the clients are: see `kuiper.aggregation.sums.partial_sum`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper import registry
from kuiper.algorithms.base import SELECTOR, Algorithm, JobParts, Stateful
from kuiper.algorithms.client_states import ClientStates
from kuiper.compression import ErrorFeedback
from kuiper.errors import JobFailed
from kuiper.link import EDGE, SHARED, SUM, Channel, Gathered, Link, Request
from kuiper.optim import SGD, Optimizer, SplitOptimizer, State
from kuiper.optim.local_dp import LocalPrivacy
from kuiper.record.privacy import EPSILON_COVERS
from kuiper.roles import SERVER, WORKER
from kuiper.selection import Selector
from kuiper.topology import Exchange

_AVERAGE, _PUBLIC = SGD(1.0), LocalPrivacy()
Updates = tuple[torch.Tensor, dict[str, np.ndarray]]
"""Updates (k, d) of clients, and their columns (k,)."""

COHORTS = 1000
"""How often others are asked in a round when all have gone offline."""


def nobody(step: int) -> JobFailed:
    """Return the error of a round in which no client stays online for long enough."""
    return JobFailed(
        f"round {step}: clients were chosen {COHORTS} times, and each went offline before it had ended",
        "give clients less to do (algorithm.local_steps, devices.ms_per_sample), or choose another availability",
    )


class FedAvg(Algorithm):
    """Select ceil(K overcommit) clients, train locally, step along the mean update of exactly the first K that arrive.

    Args:
        selector: of the clients of a round.
        server_optimizer: steps along the mean update; its gradient is that update, negated.
        local_dp: what clients do to their updates before they send them.
        clients_per_round: K, the updates that count.
        overcommit: ratio of the clients that are asked to those that are needed.
        local_steps: optimiser steps on each client.
        local_epochs: passes of each client over its samples, rounded up to whole batches, in place of local_steps.
        weighting: 'samples' or 'uniform'; only the plain average can weight, any other rule
            takes the updates as they are, with f scaled to the cohort that arrived.
    """

    def __init__(
        self,
        job: JobParts,
        *,
        selector: Selector,
        server_optimizer: Optimizer = _AVERAGE,
        local_dp: LocalPrivacy = _PUBLIC,
        clients_per_round: int = 10,
        overcommit: float = 1.3,
        local_steps: int = 20,
        local_epochs: float | None = None,
        weighting: str = "samples",
        **base: Any,
    ) -> None:
        super().__init__(job, **base)
        parameters = job.learner.parameters
        split = job.learner.size > parameters  # statistics are averages already
        self.server_optimizer = SplitOptimizer(server_optimizer, parameters) if split else server_optimizer
        self.selector = selector
        self.guided = type(selector).update is not Selector.update  # it learns from rounds
        self.wanted = clients_per_round
        self.asked = math.ceil(round(clients_per_round * overcommit, 9))  # 50 x 1.1 is 55
        self.offline = 0  # when clients were last selected
        self.local_dp = local_dp
        self.steps_of = np.full(len(job.nodes), local_steps)
        if local_epochs is not None:
            batches = job.learner.samples(job.nodes) * local_epochs / job.learner.batch_size
            self.steps_of = np.maximum(np.ceil(batches.round(9)), 1).astype(np.int64)
        self.weighting = weighting
        samples = job.learner.samples(job.nodes).mean() if weighting == "samples" else 1.0
        self.unit_weight = 2.0 ** round(math.log2(samples))  # division by it is exact

    @cached_property
    def sums(self) -> bool:
        """True if updates are only added, and those that are computed all count: a process may send their sum.

        A rule, a Byzantine client, a compressor, `on_nan` and some variants need each update by itself. So does the
        wall clock with more clients than count, or a deadline: each update counts or not, whatever process sends it.
        """
        job, kind = self.job, type(self)
        linear = job.averages and kind.weights is FedAvg.weights and kind.mean_update is FedAvg.mean_update
        all_count = job.counts_known or (self.asked == self.wanted and job.deadline is None)
        return linear and all_count and job.on_nan is None and not len(job.byzantine) and job.compressor is None

    @cached_property
    def update(self) -> Channel:
        learner = self.job.learner
        return Channel(
            "update",
            2,
            learner.size,
            WORKER,
            SERVER,
            SUM if self.sums else EDGE,
            dtype=self.job.row_dtype,
            compressor=self.job.compressor,
            columns=("loss", "samples", "utility") if self.guided else ("loss", "samples"),
            work=self.steps_of * learner.batch_size,
            unit=self.job.unit,
        )

    @cached_property
    def model(self) -> Channel:
        row = self.message(self.job.theta, self.server_state())
        return Channel("model", 1, len(row), SERVER, WORKER, SHARED, reply=self.update, unit=self.job.unit)

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (self.model, self.update)

    @property
    def stateful(self) -> bool:
        return bool(self.client_state(0)) or self.corrects_errors

    @property
    def reassigns(self) -> bool:
        return True

    def stateful_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        parts = super().stateful_parts(role, nodes)
        return {**parts, SELECTOR: self.selector} if role == "serve" else parts

    def warm_up(self) -> None:
        if self.job.rule is not None and not self.job.averages:
            self._warm_up(self.wanted, self._declared(self.wanted))

    def warm_up_rows(self) -> None:
        super().warm_up_rows()
        if self.job.averages:
            self.job.learner.weighted_sum(self.job.theta[None], np.ones(1))

    # -- what a variant changes ---------------------------------------------------------------

    def server_state(self) -> State:
        """Return what the server keeps beside the model and the state of its optimiser."""
        return {}

    def client_state(self, clients: int) -> State:
        """Return what so many clients keep between their rounds, tensors with a row for each."""
        return {}

    def renewed(self, step: int, losses: np.ndarray, state: State) -> State:
        """Return those parts of the server's state that begin again before a round, because clients lost theirs.

        Args:
            losses: (n,) how often each client has lost its state by now.
        """
        return {}

    def message(self, theta: torch.Tensor, state: State) -> torch.Tensor:
        """Return the row that the server sends, from the model (d,) and its state."""
        return theta

    def train(self, row: torch.Tensor, nodes: np.ndarray, step: int, own: State, **terms: Any) -> Updates:
        """Train clients from the row that the server sent.

        Args:
            own: state of these clients (k, ...), to be changed in place.
            terms: of the loss, see `Learner.updates`.
        """
        how = (self.job.optimizer, self.lr_scale(step))

        def updates(nodes: np.ndarray, steps: int) -> Updates:
            first = (step - 1) * steps + 1
            return self.job.learner.updates(row, nodes, first, steps, *how, utility=self.guided, **terms)

        steps_of = self.steps_of[nodes]
        if (steps_of == steps_of[0]).all():
            return updates(nodes, int(steps_of[0]))
        rows, columns = row.new_empty(len(nodes), self.job.learner.size), dict[str, np.ndarray]()
        for steps in np.unique(steps_of).tolist():
            index = np.flatnonzero(steps_of == steps)
            rows[torch.from_numpy(index).to(rows.device)], values = updates(nodes[index], steps)
            for name, each in values.items():
                columns.setdefault(name, np.empty(len(nodes)))[index] = each
        return rows, columns

    def learn_from(self, rows: torch.Tensor, row: torch.Tensor, step: int, own: State) -> None:
        """Change the state of clients (k, ...) in place, by the rows (k, d) that they send for the row they got."""

    def weights(self, step: int, updates: Gathered) -> np.ndarray:
        """Return the weights (m,) of updates in the mean; equal ones where a rule is applied."""
        by_samples = self.job.averages and self.weighting == "samples"
        return updates.columns["samples"] if by_samples else np.ones(len(updates.nodes))

    def mean_update(self, step: int, updates: Gathered, weights: np.ndarray) -> torch.Tensor:
        """Return the mean update (d,), or the aggregate of the rule."""
        if not self.job.averages:
            return self.aggregate(step, updates, self._declared(len(updates.rows)))
        weights = weights / self.unit_weight
        total = updates.rows[0] if self.sums else self.job.learner.weighted_sum(updates.rows, weights)
        return (total / weights.sum()).to(self.job.theta.dtype)

    def correct(self, step: int, change: torch.Tensor, clients: int, state: State) -> tuple[torch.Tensor, State]:
        """Return the change (d,) of the model, and the server's new state, from the mean update of so many clients."""
        return change, {}

    # -- the two roles --------------------------------------------------------------------------

    async def serve(self, link: Link) -> None:
        job, phase, optimizer = self.job, self.job.recorder.phase, self.server_optimizer
        self.register(link)
        if self.local_dp.epsilon(1) is not None:
            job.recorder.log.warning("local_dp: epsilon covers %s", EPSILON_COVERS)
        never = torch.zeros(len(job.nodes), dtype=torch.int64)
        fresh = {"theta": job.theta, "counted": never, "asked": never, **self.server_state()}
        state = self.begin("serve", link, fresh | optimizer.init(job.theta))
        theta = state.pop("theta")
        self.evaluate_first(link, theta)
        for step in self.steps():
            losses = link.losses(job.nodes)
            state |= self.renewed(step, losses, state)
            answers = await self.ask(link, step, self.message(theta, state))
            if self.guided:
                self.report(step, answers)
            with phase("aggregate"), self.received(link, step, answers) as (updates, loss):
                weights = self.weights(step, updates)
                mean = self.mean_update(step, updates, weights)
                change, corrected = self.correct(step, mean, len(updates.nodes), state)
                theta, moved = optimizer.step(theta, -change, state)
                state = {**state, **corrected, **moved, **_participation(state, answers)}
            self.record_model(
                link,
                step,
                theta,
                loss=loss,
                **self.described(step, updates),
                **self.taken_over(link),
                stragglers=np.setdiff1d(answers.missing, answers.dropped).tolist(),
                dropped=answers.dropped.tolist(),
                offline=self.offline,
                participants=int(state["counted"].count_nonzero()),
                **self.privacy(state),
                **self.under_attack(updates, mean, weights),
            )
            if self.evaluates(step):
                self.evaluate(link, step, theta)
            at_home = updates.nodes[losses[updates.nodes] == 0]  # the state of others begins again
            self.keep("serve", link, step, {"theta": theta, **state}, at_home)

    async def work(self, link: Link) -> None:
        job, phase, clients = self.job, self.job.recorder.phase, len(link.nodes)
        state, errors = self.client_state(clients), self.errors(clients)
        if self.stateful:
            saved = self.begin("work", link, state | errors)
            state, errors = ({name: saved[name] for name in part} for part in (state, errors))
        states = ClientStates(link.nodes, state, self.client_state)
        left_out = ClientStates(link.nodes, errors, self.errors)
        async for request in link.requests(self.model, len(job.nodes) if self.sums else job.learner.chunk_size):
            if self.stateful:
                self.keep("work", link, request.step - 1, state | errors)
            if not len(request.nodes):
                continue
            with phase("compute"):
                rows, columns = (self.summed if self.sums else self.answer)(request, states)
            with phase("communicate"):
                own = left_out.of(request.nodes)
                feedback = ErrorFeedback(own, request.nodes)
                rows = feedback.corrected(request.nodes, rows)
                sent = await link.send(
                    self.update, request.step, request.nodes, rows, along=request.back, columns=columns
                )
                feedback.keep(request.nodes, rows, sent)
                left_out.keep(request.nodes, own)
            losses = columns["loss"]
            self.record(link, request.step, nodes=len(losses), loss=float(losses.mean()))

    def answer(self, request: Request, states: ClientStates) -> Updates:
        """Return what the clients of a request send."""
        own = states.of(request.nodes)
        rows, columns = self.train(request.row, request.nodes, request.step, own)
        rows = self.local_dp.privatise(rows, self.job.seed, request.nodes, request.step)
        self.learn_from(self.counted(rows, request) if own else rows, request.row, request.step, own)
        states.keep(request.nodes, own)
        return rows, columns

    def counted(self, rows: torch.Tensor, request: Request) -> torch.Tensor:
        """Return what the server gets of updates (k, d): with error feedback all, sooner or later."""
        if self.job.compressor is None or self.corrects_errors:
            return rows
        encoded = self.update.encoded(rows, request.nodes, request.step)
        return self.update.decoded(encoded, request.nodes, request.step, rows.device)

    def summed(self, request: Request, states: ClientStates) -> Updates:
        """Return the weighted sum (1, d) float64 over what the clients of a request send, and their columns (k,)."""
        learner, step = self.job.learner, request.step
        total = request.row.new_zeros(1, learner.size, dtype=torch.float64)
        parts: list[dict[str, np.ndarray]] = []

        def add(nodes: np.ndarray) -> None:  # a function, so that its rows are freed before the next are made
            rows, columns = self.answer(replace(request, nodes=nodes), states)
            weights = self.weights(step, Gathered(nodes, rows, columns)) / self.unit_weight
            learner.weighted_sum(rows.to(self.job.row_dtype), weights, total[0])
            parts.append(columns)

        for start in range(0, len(request.nodes), learner.block_size):
            add(request.nodes[start : start + learner.block_size])
        return total, {name: np.concatenate([part[name] for part in parts]) for name in parts[0]}

    async def ask(self, link: Link, step: int, row: torch.Tensor) -> Gathered:
        """Let clients train from a row (d,), and return the updates that count; ask others if all have gone offline."""
        job, phase, so_far = self.job, self.job.recorder.phase, Gathered.none(self.update)
        for _ in range(COHORTS):
            available = await self.available(link, self.asked)
            star = Exchange.complete(link.nodes, self.selector.select(step, self.asked, available, job.seed))
            with phase("communicate"):
                await link.send(self.model, step, link.nodes, row[None], along=star)
            with phase("wait"):
                received = await link.gather(self.update, step, star.back, self.wanted, job.deadline)
                answers = received.of(int(link.nodes[0]))
            so_far = self.with_absent(link, answers, so_far)
            if len(so_far.nodes):
                return so_far
        raise nobody(step)

    async def available(self, link: Link, count: int) -> np.ndarray:
        """Wait for `count` clients, return all that are live then, and count the others."""
        live = await link.wait_for(self.job.senders, count)
        self.offline = len(self.job.senders) - len(live)
        return live

    def with_absent(self, link: Link, answers: Gathered, earlier: Gathered) -> Gathered:
        """Return answers with the missing and the dropped clients of the round's earlier cohorts too."""
        missing = np.setdiff1d(np.union1d(earlier.missing, answers.missing), answers.nodes)
        dropped = np.isin(missing, np.union1d(earlier.dropped, answers.dropped))
        if not self.job.counts_known:  # else other processes answer for a lost one
            dropped |= link.lost(missing)
        return replace(answers, missing=missing, dropped=missing[dropped])

    # -- guided selection -----------------------------------------------------------------------

    def register(self, link: Link) -> None:
        """Tell the selector of all clients: the samples that each trains on in a round, and how long that may take."""
        clients, learner = self.job.senders, self.job.learner
        samples = np.minimum(learner.samples(clients), self.steps_of[clients] * learner.batch_size)
        self.expected = np.zeros(len(self.job.nodes))
        self.expected[clients] = link.expected_seconds(self.model, clients)
        self.selector.register(clients, samples, self.expected[clients])

    def report(self, step: int, answers: Gathered) -> None:
        """Tell the selector of a round; a straggler takes at least as long as the slowest client that counts."""
        nodes = np.union1d(answers.nodes, answers.missing)
        finished = np.isin(nodes, answers.nodes)
        utility = np.full(len(nodes), np.nan)
        seconds = np.maximum(self.expected[nodes], answers.seconds.max(initial=0.0))
        utility[finished], seconds[finished] = answers.columns["utility"], answers.seconds
        seconds = np.where(seconds > 0, seconds, self.expected[nodes])  # `byzantine_timing: first` is no device speed
        self.selector.update(step, nodes, utility, seconds, finished)

    def described(self, step: int, updates: Gathered) -> dict[str, list[float]]:
        """Return what is recorded of each client whose update counts."""
        return {"clients": updates.nodes.tolist(), "client_seconds": updates.seconds.round(3).tolist()}

    def taken_over(self, link: Link) -> dict[str, int]:
        """Return how many clients have lost their state with their process, and go on in another; {} for none."""
        moved = link.connected(self.job.nodes) & (link.losses(self.job.nodes) > 0)
        return {"taken_over": int(moved.sum())} if moved.any() and self.stateful else {}

    def privacy(self, state: State) -> dict[str, Any]:
        """Return the epsilon of the client that was asked most often; {} where updates are not private."""
        epsilon = self.local_dp.epsilon(int(state["asked"].max()))
        return {} if epsilon is None else {"epsilon": epsilon, "epsilon_covers": EPSILON_COVERS}

    def _declared(self, rows: int) -> int:
        return registry.cohort_f(self.job.f, len(self.job.nodes), rows)


def _participation(state: State, answers: Gathered) -> State:
    """Return for each client (n,) the rounds in which its update has counted, and in which it was asked, by now."""
    counted, asked = state["counted"].clone(), state["asked"].clone()
    counted[answers.nodes] += 1
    asked[np.union1d(answers.nodes, answers.missing)] += 1
    return {"counted": counted, "asked": asked}
