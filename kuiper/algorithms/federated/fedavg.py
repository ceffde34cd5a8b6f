"""The server of federated averaging (McMahan et al. 2017, algorithm 1): client selection, rounds and their record."""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper import registry
from kuiper._base.memory.buffers import empty_like
from kuiper._base.roles import SERVER, WORKER
from kuiper._base.score.names import NUMBERS
from kuiper.aggregation.sums import divided
from kuiper.algorithms.attachments import opened
from kuiper.algorithms.base import WEIGHT, Gather
from kuiper.algorithms.checkpointing import SELECTOR, Stateful
from kuiper.algorithms.federated import partial_sums
from kuiper.algorithms.federated.clients import Clients, RootClient
from kuiper.algorithms.federated.own_cohorts import OwnCohorts
from kuiper.algorithms.federated.partial_sums import summable
from kuiper.algorithms.federated.private_rounds import LocalBudget, PrivateRounds
from kuiper.algorithms.local_work import ASSUMED_PASSES, note_misjudged
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.server import Server
from kuiper.errors import JobFailed, SpecError
from kuiper.learner import Learner
from kuiper.link import SHARED, Channel, Gathered, Link
from kuiper.link.channel import ATTACHED
from kuiper.optim import SGD, Optimizer, SplitOptimizer, State
from kuiper.optim.in_place import is_elementwise
from kuiper.selection import Selector
from kuiper.topology import Exchange

log = logging.getLogger(__name__)

_AVERAGE = SGD(1.0)
COHORTS = 1000
"""How often others are asked in a round when all have gone offline."""


def nobody(step: int) -> JobFailed:
    """Return the error of a round in which no client stays online for long enough."""
    return JobFailed(
        f"round {step}: clients were chosen {COHORTS} times, and each went offline before it had ended",
        "give clients less to do (algorithm.local_steps, devices.ms_per_sample), or choose another availability",
    )


def _no_loss_for_selector() -> SpecError:
    return SpecError("it returns no loss, and the selector needs one", "return the mean loss", key="local_update")


class FedAvg(Clients):
    """theta <- theta + sum over k of (n_k / n) (theta_k - theta), with theta_k trained on client k from theta.

    In each round, ceil(K overcommit) clients are selected, and exactly the first K updates count. A variant overrides
    `message` (what the server sends), `train` (what a client does), `weights`, `mean_update` or `correct`.

    Args:
        selector: of the clients of a round.
        server_optimizer: steps along the mean update; its gradient is that update, negated.
        clients_per_round: K, the updates that count.
        overcommit: ratio of the clients that are asked to those that are needed (Bonawitz et al. 2019).
        base: see `Clients`.
    """

    _against_repeats = ""
    """The reason why a client cannot count twice in a round of this method."""

    def __init__(
        self,
        job: JobParts,
        *,
        selector: Selector,
        server_optimizer: Optimizer = _AVERAGE,
        clients_per_round: int = 10,
        overcommit: float = 1.0,
        **base: Any,
    ) -> None:
        super().__init__(job, **base)
        parameters = job.learner.parameters
        split = job.learner.size > parameters  # statistics are averages already
        self.server_optimizer = SplitOptimizer(server_optimizer, parameters) if split else server_optimizer
        self.selector = selector
        self.guided = getattr(selector.update, "needs_feedback", True)
        self.wanted = clients_per_round
        self.asked = math.ceil(round(clients_per_round * overcommit, 9))  # 50 x 1.1 is 55
        self._cohorts = self._own_cohorts()
        if self._cohorts is not None or job.learner.model.messages.exchanges > 1:
            self.asked = self.wanted
        self.offline = 0  # when clients were last selected
        if job.central_dp is not None and job.learner.model.reestimated:
            raise SpecError(
                "is reestimate, and central_dp is set: the model's BatchNorm statistics would come from "
                "clients' data without noise",
                "write `buffers: aggregate`, or use a model without BatchNorm",
                key="buffers",
            )

    def _own_cohorts(self) -> OwnCohorts | None:
        job, reason = self.job, self._against_repeats
        if job.own_server is None or job.own_server.code.select_function is None:
            return None
        if job.rule is not None and not job.averages:
            reason = f"aggregator {job.rule} would take its update for that of several clients"
        return OwnCohorts(job.own_server.code.select, job.learner.samples(job.nodes), job.seed, self.wanted, reason)

    @cached_property
    def _private_rounds(self) -> PrivateRounds:
        """Of the server, once it knows the round that it continues from."""
        return PrivateRounds(self.job, self.wanted)

    @cached_property
    def _local_budget(self) -> LocalBudget:
        return LocalBudget(self.job, self.local_dp)

    @cached_property
    def sums(self) -> bool:
        # With `server_select`, only the server knows how often an update counts.
        is_plain = self._cohorts is None and not self._rebases
        return is_plain and partial_sums.only_adds(
            self.job, (self.weights, self.mean_update), self.asked != self.wanted
        )

    @property
    def _rebases(self) -> bool:
        """True if clients may begin with other running statistics than those of the server's model."""
        message = self.job.own_server.code.message_function if self.job.own_server else None
        return self.job.learner.has_statistics and message is not None and "send" in message.takes

    @cached_property
    def model(self) -> Channel:
        width = len(self.message(self.job.theta, self.server_state())) + self._factor_width - self._sent_weights.size
        channel = Channel("model", 1, width, SERVER, WORKER, SHARED, reply=self.update, unit=self.job.unit)
        return channel if self.job.own_server is None else self.job.own_server.with_message(channel)

    @property
    def channels(self) -> tuple[Channel, ...]:
        scoring = () if self._scoring is None else self._scoring.channels
        rounds = (self.model, self.update) if self._exchanges is None else self._exchanges.channels
        return (*rounds, *scoring)

    def stateful_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        parts = super().stateful_parts(role, nodes)
        own = {} if self.job.own_server is None else self.job.own_server.stateful_parts
        own |= {ASSUMED_PASSES: self.update.passes} if self.update.passes else {}
        own |= self._exchanges.estimates if self._exchanges else {}
        return {**parts, SELECTOR: self.selector, **own} if role == "serve" else parts

    def _optimizer_state(self, role: str) -> tuple[str, Collection[str]]:
        if role == "serve":
            return "server_optimizer", self.server_optimizer.init(self.job.theta)
        return super()._optimizer_state(role)

    def _length_dependence(self) -> str:
        has_budget = self.job.central_dp is not None and self.job.central_dp.epsilon
        return "the noise of central_dp spreads its epsilon over the planned rounds" if has_budget else ""

    def warm_up(self) -> None:
        super().warm_up()
        if self.job.central_dp is not None:
            PrivateRounds(self.job, self.wanted)  # imports the accountant and calibrates the noise

    def typical_gathers(self, nodes: np.ndarray) -> Iterator[Gather]:
        if self.hosts_server(nodes):
            rule = None if self.job.averages else self.job.rule
            yield Gather(self.update, self.wanted, rule, self._declared(self.wanted))

    def load_kernels(self, nodes: np.ndarray) -> None:
        super().load_kernels(nodes)
        partial_sums.load_kernel(self.job, self.sums)

    def _check_own_code(self) -> None:
        super()._check_own_code()
        facts = self.job.learner.model.step.facts
        if self._reads_utility and facts.key:
            if not facts.returns_loss:
                raise _no_loss_for_selector()
            log.warning("selector: %s gives no loss per sample, so utilities use the batch loss", facts.key)

    @property
    def _reads_utility(self) -> bool:
        return self.guided and getattr(self.selector, "_reads_utility", True)

    def row_scale(self, step: int) -> float:
        return 1.0

    def make_root(self, learner: Learner) -> RootClient:
        return RootClient(self, learner, self.message)

    def server_state(self) -> State:
        """Return what the server keeps beside the model and the state of its optimiser."""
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

    def server_step(self, theta: torch.Tensor, change: torch.Tensor, state: State) -> tuple[torch.Tensor, State]:
        """Return the model (d,) after a step along a change (d,), and the new state of the server's optimizer."""
        if self.server_optimizer in (_AVERAGE, SplitOptimizer(_AVERAGE, self.job.learner.parameters)):
            return torch.add(theta, change, out=empty_like(theta)), {}
        gradient = torch.neg(change, out=empty_like(change))
        if is_elementwise(self.server_optimizer):
            return self.server_optimizer.step(theta, gradient, state, out=empty_like(theta))
        return self.server_optimizer.step(theta, gradient, state)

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
        change, corrected = self.correct(server.step, self._change(server), clients, server.state)
        server.theta, moved = self.server_step(server.theta, change, server.state)
        server.state = {**server.state, **corrected, **moved}

    def _change(self, server: Server) -> torch.Tensor:
        """Return the change (d,) that the aggregate of a round asks for."""
        return server.aggregate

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

    async def server_steps(self, link: Link, fresh: State) -> AsyncIterator[tuple[int, Server]]:
        self.register(link)
        never = torch.zeros(len(self.job.nodes), dtype=torch.int64)
        fresh = {"counted": never, "asked": never, **self.server_state(), **fresh}
        async for step, server in super().server_steps(link, fresh):
            self._local_budget.count_round(server.state["asked"])
            self._times_lost = link.losses(self.job.nodes)
            server.state |= self.renewed(step, self._times_lost, server.state)
            if self.job.own_server is not None:
                server.before = server.theta
                self.job.own_server.begin(step, server.theta)
            yield step, server

    def evaluate_first(self, link: Link, theta: torch.Tensor) -> None:
        if self.job.own_server is not None:
            self.job.own_server.begin(self.job.checkpoints.step + 1, theta)
        super().evaluate_first(link, theta)

    @contextmanager
    def aggregating(self, server: Server, answers: Gathered) -> Iterator[Gathered]:
        if server.step == 1 and self._exchanges and self._reads_utility and not answers.columns["loss"].any():
            raise _no_loss_for_selector()  # No trial call has shown the last exchange.
        if self.guided:
            self.report(server.step, answers)
        with super().aggregating(server, self._opened(server.link, server.step, answers)) as updates:
            if self._cohorts is None:
                yield self._rebased(server, updates)
            else:
                with self._cohorts.counting(server.step, updates) as counted:
                    server.usable = counted
                    yield self._rebased(server, counted)

    def _rebased(self, server: Server, updates: Gathered) -> Gathered:
        """Return updates whose running statistics are measured from those of the server's model.

        An update is a change from the weights that its client began with. If those were older or sent to this client
        alone, adding the change gives statistics that no client has measured, and may make a variance negative.
        """
        if not self._rebases or not len(updates.nodes):
            return updates
        theta, columns = server.theta, self.job.learner.statistics
        starts = [start[columns].to(theta.device) for start, _ in self._origins(server.step, updates)]
        offsets = torch.stack(starts) - theta[columns]
        if not offsets.any():
            return updates
        rows = updates.rows.clone()  # Error feedback and `server_update` need the updates as they were sent.
        rows[:, columns] += offsets
        return replace(updates, rows=rows)

    def _opened(self, link: Link, step: int, answers: Gathered) -> Gathered:
        """Return answers without their attachments. Their uploads go to the user's server."""
        if ATTACHED not in answers.columns:
            return answers
        answers, uploads = opened(answers, self.job.theta.device)
        if self.job.own_server is None:
            return answers
        return self.job.own_server.take_uploads(link, step, answers, uploads, self.job.on_nan is not None)

    def _take_reports(self, link: Link, step: int, exchange: int, answers: Gathered) -> dict[str, float]:
        """Give `server_update` the usable answers of an exchange before the last, and return the clients' numbers."""
        assert self.job.own_server is not None
        with self.job.recorder.phase("aggregate"):
            usable = self.policy.gathered(step, self._opened(link, step, answers))
            usable = replace(usable, seconds=self._device_seconds(usable.nodes, usable.seconds))
            with self._cohorts.counting(step, usable) if self._cohorts else nullcontext(usable) as reports:
                self.job.own_server.take_reports(step, exchange, reports)
        return self._honest_numbers(reports)

    def _honest_numbers(self, gathered: Gathered, names: Collection[str] = ()) -> dict[str, float]:
        if self.update.attached:  # Numbers may also first appear in a later round.
            names = [name for name in gathered.columns if name.startswith(NUMBERS)]
        return super()._honest_numbers(gathered, names)

    def _finish_step(self, server: Server) -> dict[str, Any]:
        """Apply the user's `server_update` to the server's model. Return the measures as they hold for the result."""
        measured = super()._finish_step(server)
        own, before, updates = self.job.own_server, server.before, server.usable
        if own is None or before is None or own.code.update_function is None or not len(updates.nodes):
            return measured
        with self.job.recorder.phase("aggregate"):
            honest_mean = None
            if "deviation" in measured:  # The rows become the clients' weights, which the function may change.
                weights = self.honest(updates.nodes) * (1.0 if server.weights is None else server.weights)
                honest_mean = self._mean(updates.rows, weights)
            if self.corrects_errors or getattr(self.job.rule, "state", None):  # These still refer to the rows.
                updates = replace(updates, rows=updates.rows.clone())
            updates = replace(updates, seconds=self._device_seconds(updates.nodes, updates.seconds))
            origins = self._origins(server.step, updates)
            server.theta, recorded = own.update(server.step, before, server.theta, updates, origins)
            return own.audit.corrected(measured, before, server.theta, honest_mean) | recorded

    def _origins(self, step: int, updates: Gathered) -> list[tuple[torch.Tensor, int]]:
        """Return the weights (d,) that each update began from, and its staleness."""
        assert self.job.own_server is not None
        return [(self.job.own_server.start_of(node), 0) for node in updates.nodes.tolist()]

    def _record_outcome(self, server: Server, measured: dict[str, Any]) -> None:
        if self._scoring is not None:
            self._scoring.require_all(server.link)
        if self._keeps_own_state and (lost := np.flatnonzero(server.link.losses(self.job.nodes))).size:
            raise JobFailed(
                f"a lost process held the `state` of {len(lost)} clients, from client {lost[0]} on",
                "continue from a checkpoint with `kuiper resume JOB`",
            )
        estimates = self._exchanges.estimates.values() if self._exchanges else ()
        note_misjudged(self.job, [self.update.passes, *estimates], self.update.collected)
        server.state |= _participation(server.state, server.answers)
        super()._record_outcome(server, measured)

    def _step_metrics(self, server: Server) -> dict[str, Any]:
        return {
            **self.described(server.step, server.usable),
            **self.taken_over(server.link),
            "stragglers": np.setdiff1d(server.answers.missing, server.answers.dropped).tolist(),
            "dropped": server.answers.dropped.tolist(),
            "offline": self.offline,
            "participants": int(server.state["counted"].count_nonzero()),
            **self.privacy(server.state),
            **(self._exchanges.numbers if self._exchanges else {}),
        }

    async def _evaluate_step(self, server: Server) -> None:
        await asyncio.sleep(0)  # Simulated clients finish their reply, which frees their updates and the old model.
        if self.job.own_server is not None:  # Scores use the messages that the next round would send.
            self.job.own_server.begin(server.step + 1, server.theta)
        if self._scoring is None:
            await super()._evaluate_step(server)
        else:
            await self._scoring.evaluate(server.link, server.step, server.theta, server.state["counted"])

    def _changed_workers(self, server: Server) -> np.ndarray:
        nodes = np.unique(server.usable.nodes)
        return nodes[self._times_lost[nodes] == 0]  # the state of others begins again

    async def ask(self, link: Link, step: int, row: torch.Tensor) -> Gathered:
        """Let clients train from a row (d,), and return the updates that count; ask others if all have gone offline."""
        so_far = Gathered.none(self.update)
        for _ in range(COHORTS):
            so_far = self.with_absent(link, await self.ask_cohort(link, step, row), so_far)
            if len(so_far.nodes):
                return so_far
        raise nobody(step)

    async def ask_cohort(self, link: Link, step: int, row: torch.Tensor) -> Gathered:
        """Select clients, send them a row (d,), and return the first K updates."""
        available = await self.available(link, self.asked)
        if self._cohorts is not None and len(available):
            clients = self._cohorts.choose(step, available)
            return await self._request(link, step, row, Exchange.complete(link.nodes, clients), len(clients))
        star = Exchange.complete(link.nodes, self.selector.select(step, self.asked, available, self.job.seed))
        return await self._request(link, step, row, star, self.wanted)

    async def _request(
        self, link: Link, step: int, row: torch.Tensor, star: Exchange, quorum: int | None, minimum: int = 1
    ) -> Gathered:
        """Send a row (d,) along a star, with the user's messages, and return the answers."""
        rows, more = self._with_messages(step, row, star.receivers)
        if self._exchanges is not None:
            return await self._exchanges.ask(link, step, rows, star.receivers, more.get("attached"), self._take_reports)
        received = await self.send_and_gather(link, self.model, step, rows, star, quorum, minimum, **more)
        return received.of(int(link.nodes[0]))

    def _with_messages(self, step: int, row: torch.Tensor, clients: np.ndarray) -> tuple[torch.Tensor, dict[str, Any]]:
        """Return the request (1, d) for a row (d,), and the arguments of `Link.send` for messages and uploads."""
        more: dict[str, Any] = {}
        if (own := self.job.own_server) is not None:
            if self.model.attached:
                with self.job.recorder.phase("communicate"):
                    row, more["attached"] = own.request(row, clients)
            more |= {"answer_sizes": own.sizes} if self.update.attached else {}
        return self._with_factor(step, row[None]), more

    async def ask_all(self, link: Link, step: int, row: torch.Tensor, clients: np.ndarray) -> Gathered:
        """Send a row (d,) to these clients, and return the updates of all whose process is alive."""
        nothing = Gathered.none(self.update)
        if not len(clients):
            return nothing
        minimum = 0 if len(await self.available(link, 1)) else 1  # a cohort may be lost whole, but not every client
        star = Exchange.complete(link.nodes, clients)
        return self.with_absent(link, await self._request(link, step, row, star, None, minimum), nothing)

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

    def register(self, link: Link) -> None:
        """Tell the selector of all clients: the samples that each trains on in a round, and how long that may take."""
        clients, learner = self.job.senders, self.job.learner
        samples = np.minimum(learner.samples(clients), self.steps_of[clients] * learner.batch_size)
        self.expected = np.zeros(len(self.job.nodes))
        own = self.job.own_server
        self.expected[clients] = link.clock.expected(self.model, clients, own.first_bytes if own else 0)
        self.selector.register(clients, samples, self.expected[clients])

    def report(self, step: int, answers: Gathered) -> None:
        """Tell the selector of a round; a straggler takes at least as long as the slowest client that counts."""
        nodes = np.union1d(answers.nodes, answers.missing)
        finished = np.isin(nodes, answers.nodes)
        utility = np.full(len(nodes), np.nan)
        seconds = np.maximum(self.expected[nodes], answers.seconds.max(initial=0.0))
        utility[finished], seconds[finished] = answers.columns["utility"], answers.seconds
        self.selector.update(step, nodes, utility, self._device_seconds(nodes, seconds), finished)

    def _device_seconds(self, nodes: np.ndarray, seconds: np.ndarray) -> np.ndarray:
        """Replace the zeros of `byzantine_timing: first` with the expected times of these devices."""
        return np.where(seconds > 0, seconds, self.expected[nodes])

    def described(self, step: int, updates: Gathered) -> dict[str, list[float]]:
        """Return what is recorded of each client whose update counts."""
        return {"clients": updates.nodes.tolist(), "client_seconds": updates.seconds.round(3).tolist()}

    def taken_over(self, link: Link) -> dict[str, int]:
        """Return how many clients have lost their state with their process, and go on in another; {} for none."""
        moved = link.connected(self.job.nodes) & (link.losses(self.job.nodes) > 0)
        return {"taken_over": int(moved.sum())} if moved.any() and self.stateful else {}

    def privacy(self, state: State) -> dict[str, Any]:
        """Return epsilon so far, with `local_dp` that of the client asked most often; {} without privacy."""
        if self.job.central_dp is not None:
            return self._private_rounds.metrics()
        return self._local_budget.metrics(state["asked"])

    def _declared(self, rows: int) -> int:
        return registry.cohort_f(self.job.f, len(self.job.nodes), rows)


def _participation(state: State, answers: Gathered) -> State:
    """Return for each client (n,) the rounds in which its update has counted, and in which it was asked, by now."""
    counted, asked = state["counted"].clone(), state["asked"].clone()
    counted[answers.nodes] += 1
    asked[np.union1d(answers.nodes, answers.missing)] += 1
    return {"counted": counted, "asked": asked}
