"""Byzantine SGD with several servers (El Mhamdi et al. 2020, Genuinely Distributed Byzantine Machine Learning)."""

from collections.abc import Iterator
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper._base.memory import buffers
from kuiper._base.node_sets import among
from kuiper._base.roles import SERVER, WORKER
from kuiper._base.score import REJECTED
from kuiper.aggregation.median import median
from kuiper.aggregation.rule import RADII, Rule, make
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.base import Algorithm, Gather
from kuiper.algorithms.byzantine.answers import Answers
from kuiper.algorithms.byzantine.lag import reached
from kuiper.algorithms.checkpointing import RULE
from kuiper.algorithms.model_rule import check_model_rule
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.reports import ATTACKED, MOVED, report_columns, traffic_of
from kuiper.algorithms.synchronous.momentum import RootWorker
from kuiper.learner import Learner
from kuiper.link import EDGE, NODE, SHARED, Channel, Gathered, Link, Received
from kuiper.link.channel import UNCOUNTED
from kuiper.optim import State
from kuiper.optim.in_place import step_in_place
from kuiper.optim.worker_momentum import WorkerMomentum
from kuiper.topology import Exchange

_SNAPSHOT_SECONDS = 60.0
"""How long the record waits for the models of the servers that have reported."""
_HONEST = f"{UNCOUNTED}honest nodes"
_MEASURES = ("deviation", "honest_norm", "influence")
"""Columns of a report: what `under_attack` measures; NaN for what it does not."""
_NOBODY = np.empty(0, np.int64)


class ByzSGD(Algorithm):
    """Each server steps along a robust aggregate of gradients. Periodically, servers aggregate each other's models.

    The first server's process records: losses and scores of each honest server, their spread, and their mean.

    Args:
        variant: 'servers': a worker answers each server at that server's model, as Garfield does; 'median': a worker
            computes once, at the coordinate median of the models that it gets (the paper's).
        gather_period: servers exchange their models in multiples of this step (the paper's scatter and gather).
        asynchronous: a gather waits for the first n - f gradients (or `quorum`) and n_ps - f_ps models; else for all
            live senders.

    Attributes:
        reached: the step that the other servers have reached. A server that is behind has then taken up their models,
            and leaves out the steps before it.
    """

    several_quorums = True
    trains_ahead = True  # for the other servers
    _holds_up_all = False
    """True in the process that evaluates, unless the other servers have a quorum without it."""

    def __init__(
        self,
        job: JobParts,
        *,
        variant: str = "servers",
        gather_period: int = 1,
        asynchronous: bool = True,
        **base: Any,
    ) -> None:
        super().__init__(job, **base)
        assert job.rule is not None and job.model_rule is not None
        self.at_median = variant == "median"
        self.gather_period = gather_period
        n, servers = len(job.nodes), len(job.servers)
        self.quorum = job.quorum or (n - job.f if asynchronous else None)
        self.models_wanted = servers - job.f_servers if asynchronous else None
        self.fewest = min(n - job.f, self.quorum or n), servers - job.f_servers
        self.rule_of = {node: job.rule.copy() for node in job.servers.tolist()}
        self.model_rule_of = {node: job.model_rule.copy() for node in job.servers.tolist()}
        self.servers_lag = self.models_wanted is not None and job.f_servers > 0 and not job.counts_known
        self.lag = self.servers_lag or ((self.quorum or n) < n and not job.counts_known)
        self.reached = 0
        self.active = np.setdiff1d(job.servers, job.silent_servers)
        self.star = Exchange.complete(self.active, job.senders)
        self.among_servers = Exchange.complete(self.active, self.active)
        self.to_first = Exchange.complete(self.active, job.servers[:1])
        self.nothing = Exchange.complete(_NOBODY, job.servers[:1])

    @property
    def stateful(self) -> bool:
        """True where workers have a time of their own, which decides whose rows are first."""
        return self.at_median and self.job.counts_known

    @cached_property
    def gradient(self) -> Channel:
        layout = NODE if self.at_median else EDGE
        newest, columns = self.at_median and self.lag, ("loss", *self._number_columns)
        return self.gradient_channel(SERVER, layout, newest=newest, last=self.job.steps, columns=columns)

    def _own_state_refusal(self) -> str:
        reason = "a worker computes gradients for several servers, in no fixed order, except with `variant: median`"
        return super()._own_state_refusal() if self.at_median else reason

    @cached_property
    def model(self) -> Channel:
        answered: dict[str, Any] = {"newest": self.lag} if self.at_median else {"reply": self.gradient}
        return Channel("model", 1, self.job.learner.size, SERVER, WORKER, SHARED, last=self.job.steps, **answered)

    @cached_property
    def models(self) -> Channel:
        size, last = self.job.learner.size, self.job.steps
        return Channel("models", 3, size, SERVER, SERVER, newest=self.servers_lag, last=last)

    @cached_property
    def report(self) -> Channel:
        columns = ("loss", "clock", "finite", *_MEASURES, *REJECTED, *RADII, *MOVED, *ATTACKED, *self._number_columns)
        return Channel("report", 100, 0, SERVER, SERVER, columns=(*columns, "trained", _HONEST), charged=False)

    @cached_property
    def snapshot(self) -> Channel:
        return Channel("snapshot", 101, self.job.learner.size, SERVER, SERVER, charged=False)

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (self.model, self.gradient, self.models, self.report, self.snapshot)

    def stateful_parts(self, role: str, nodes: np.ndarray) -> dict[str, Rule | SplitRule]:
        return {
            f"{RULE}{kind} {node} ": rules[node]
            for kind, rules in (("of gradients", self.rule_of), ("of models", self.model_rule_of))
            for node in (nodes.tolist() if role == "serve" else ())
        }

    def warm_up(self) -> None:
        super().warm_up()
        job = self.job
        if job.model_rule is not None and self.gather_period <= job.steps and self.exchanges(self.gather_period):
            count, remedy = self.models_wanted or len(self.active), "write `algorithm.model_rule: median`"
            check_model_rule(job, job.model_rule, count, job.f_servers, remedy=remedy, refuses=type(self) is ByzSGD)

    def typical_gathers(self, nodes: np.ndarray) -> Iterator[Gather]:
        job, models = self.job, self.models_wanted or len(self.active)
        if self.hosts_server(nodes):
            yield Gather(self.gradient, self.quorum or len(job.senders), job.rule, job.f)
            yield Gather(self.models, models, job.model_rule, job.f_servers)
        if among(job.nodes, nodes).any():
            yield Gather(self.model, models, make("median", f=0) if self.at_median else None, 0)

    def make_root(self, learner: Learner) -> RootWorker:
        return RootWorker(learner, WorkerMomentum(), self.job.theta)

    def exchanges(self, step: int) -> bool:
        """True if servers exchange their models at a step."""
        return len(self.active) > 1 and step % self.gather_period == 0

    async def serve(self, link: Link) -> None:
        job = self.job
        mine = np.intersect1d(link.nodes, self.active)
        first = job.servers[0] in link.nodes
        self._holds_up_all = first and len(self.active) - len(mine) < (self.models_wanted or len(self.active))
        job.attacked_rules.update(self.rule_of)
        job.attacked_model_rules.update(self.model_rule_of)
        thetas = job.theta.repeat(len(mine), 1)
        state = self.begin("serve", link, {"thetas": thetas, **job.optimizer.init(thetas)})
        thetas = state.pop("thetas")
        link.expect(self.gradient, lambda step: self.star.back)
        link.expect(self.models, lambda step: self.among_servers if self.exchanges(step) else self.nothing)
        link.expect(self.report, lambda step: self.to_first)
        link.expect(self.snapshot, lambda step: self.to_first if self.observes(step) else self.nothing)
        if first:
            self.evaluate_first(link, job.theta)
        seen = {name: np.full(len(mine), np.nan) for name in self._seen_columns}
        for step in self.steps() if first or len(mine) else ():
            if len(mine) and step >= self.reached:
                thetas, state, seen = await self.step(link, step, mine, thetas, state)
            nodes = await self.record_servers(link, step, mine, thetas, seen)
            nodes = np.union1d(nodes, job.senders) if self.stateful else nodes
            with self.job.recorder.train_clock.paused():
                await self._after_evaluation(link, step)
                if first and self._saves_unscored("serve", step):
                    for row in np.flatnonzero(self.honest(mine))[:1]:
                        self._evaluator.save_model(step, thetas[row], {}, f"server {mine[row]}, the first honest one")
            self.keep("serve", link, step, {"thetas": thetas, **state}, nodes if first else None)

    async def step(
        self, link: Link, step: int, mine: np.ndarray, thetas: torch.Tensor, state: State
    ) -> tuple[torch.Tensor, State, dict[str, np.ndarray]]:
        """One step of the servers `mine` (k,) at thetas (k, d): their models, state, and columns of their reports."""
        gradients = await self.gather_gradients(link, step, mine, thetas)
        with self.job.recorder.phase("aggregate"):
            directions, metrics = self.aggregate_each(step, mine, gradients)
            thetas, state = step_in_place(self.job.optimizer, thetas, directions, state, self.lr_scale(step))
        if self.exchanges(step):
            models = await self.send_and_gather(
                link, self.models, step, thetas, self.among_servers, self.models_wanted, self.fewest[1], mine
            )
            self.reached = reached(step, models.gathered, mine, self.job.f_servers)
            with self.job.recorder.phase("aggregate"):
                rules, f = self.model_rule_of, self.job.f_servers
                thetas = buffers.stack([rules[server](models.of(server).rows, f, step) for server in mine.tolist()])
        return thetas, state, metrics

    async def gather_gradients(self, link: Link, step: int, mine: np.ndarray, thetas: torch.Tensor) -> Received:
        """Send the models (k, d) to the workers, and wait for a quorum of gradients at each server."""
        for server, theta in zip(mine.tolist(), thetas, strict=True):
            self.supply_context(self.rule_of[server], step, theta, {})
        self.job.learner.batches.adversary.note_models(mine, thetas)
        with self.job.recorder.phase("communicate"):
            await link.send(self.model, step, mine, thetas, along=self.star)
        with self.job.recorder.phase("wait"):
            return await link.gather(
                self.gradient, step, self.star.back, self.quorum, self.job.deadline, self.fewest[0]
            )

    @property
    def _seen_columns(self) -> tuple[str, ...]:
        return "loss", _HONEST, *_MEASURES, *REJECTED, *RADII, *self._number_columns

    def aggregate_each(
        self, step: int, mine: np.ndarray, gradients: Received
    ) -> tuple[torch.Tensor, dict[str, np.ndarray]]:
        """Apply each server's rule to its gradients. Return the aggregates (k, d) and the columns of the reports."""
        directions, measured = [], []
        for server in mine.tolist():
            gathered, rule = gradients.of(server), self.rule_of[server]
            usable = self.policy.gathered(step, gathered)
            directions.append(self.aggregate(step, usable, self.job.f, rule))
            attacked = self.under_attack(usable, directions[-1], rule=rule) | self._rejection(usable, rule)
            measured.append({"loss": self.honest_loss(gathered), **attacked, **self._honest_numbers(gathered)})
            measured[-1][_HONEST] = self.honest(usable.nodes).sum()
        seen = {name: np.array([one.get(name) for one in measured], float) for name in self._seen_columns}
        return buffers.stack(directions), seen

    async def record_servers(
        self, link: Link, step: int, mine: np.ndarray, thetas: torch.Tensor, seen: dict[str, np.ndarray]
    ) -> np.ndarray:
        """Report the servers `mine` to the first process; there, record the step. Returns those that have reported."""
        moved, k = link.traffic.take(), len(mine)
        if k:
            columns = {**seen, "clock": np.full(k, link.now()), **report_columns(thetas, moved, ATTACKED)}
            columns["trained"] = np.full(
                k, 0.0 if self._holds_up_all else self.job.recorder.train_clock.lap(link.now())
            )
            await link.send(self.report, step, mine, torch.empty(k, 0), along=self.to_first, columns=columns)
            if self.observes(step):
                await link.send(self.snapshot, step, mine, thetas, along=self.to_first)
        if self.job.servers[0] not in link.nodes:
            self.job.recorder.step(step, clock=link.now(), loss=float(seen["loss"].mean()), **moved)
            return mine
        with self.job.recorder.phase("wait"):
            reports = (await link.gather(self.report, step, self.to_first, self.models_wanted)).gathered
        self.record_reports(step, reports)
        if self.observes(step):
            with self.job.recorder.phase("wait"):
                wanted = len(reports.nodes)
                models = await link.gather(self.snapshot, step, self.to_first, wanted, _SNAPSHOT_SECONDS)
            honest = models.gathered.only(self.honest(models.gathered.nodes))
            clock = float(reports.columns["clock"].max())
            if len(honest.nodes):  # only liars may have been fast enough
                if self.evaluates(step):
                    self._evaluator.evaluate_models(clock, step, honest.rows, honest.nodes)
                if self._holds(step):
                    self.budgets.hold(honest.rows, honest.nodes)
        return reports.nodes

    def evaluate_held(self, clock: float, step: int, held: State) -> None:
        self._evaluator.evaluate_models(clock, step, held["models"], held["nodes"].cpu().numpy())

    def record_reports(self, step: int, reports: Gathered) -> None:
        """Record a step from what the servers have reported."""
        columns, honest = reports.columns, self.honest(reports.nodes)
        losses = dict(zip(map(str, reports.nodes[honest]), columns["loss"][honest].tolist(), strict=True))
        loss = float(np.mean(list(losses.values()))) if losses else None
        each: dict[str, Any] = {"servers": losses} if len(self.job.servers) > 1 else {}
        each |= self._honest_numbers(reports) | self._honest_numbers(reports, (*REJECTED, *RADII))
        if len(counts := columns[_HONEST][honest & np.isfinite(columns[_HONEST])]):
            planned = self.round_conditions.planned(self.job.nodes, *self._planned_work(step))
            each["conditions"] = planned | {"nodes": float(counts.mean())}
        deviations = np.where(honest, columns["deviation"], np.nan)
        if not np.isnan(deviations).all():
            worst = int(np.nanargmax(deviations))
            each |= {name: float(columns[name][worst]) for name in _MEASURES if not np.isnan(columns[name][worst])}
        trained = None if self._holds_up_all else float(columns["trained"].max())
        self.record_step(
            step, float(columns["clock"].max()), trained_seconds=trained, loss=loss, **traffic_of(reports), **each
        )
        bad = reports.nodes[honest & (columns["finite"] == 0)]
        if len(bad):
            self.job.recorder.watch(step, fault=f"the model of server {bad[0]} has values that are not finite")

    async def work(self, link: Link) -> None:
        if self.at_median:
            await self.work_at_median(link)
            return
        job, phase = self.job, self.job.recorder.phase
        answers = Answers(job.learner, job.f_servers + 1 if len(job.servers) > 1 else 0)  # liars push no honest one out
        async for request in link.requests(self.model, job.learner.chunk_size):
            job.checkpoints.reached = request.step
            with phase("compute"):
                rows, losses = answers.gradients(request)
                job.learner.batches.adversary.note_models(request.nodes, request.row)
            with phase("communicate"):
                columns = {"loss": losses, **self._numbers(request.nodes)}
                await link.send(self.gradient, request.step, request.nodes, rows, along=request.back, columns=columns)
            self.record(link, request.step, server=request.asker, nodes=len(losses), loss=float(losses.mean()))
            del rows  # before the next ones are computed
        await self._after_requests(link)

    async def work_at_median(self, link: Link) -> None:
        """One gradient of each worker, at the coordinate median of the models that reach it, for all servers."""
        job, phase = self.job, self.job.recorder.phase
        nodes = np.intersect1d(link.nodes, job.senders)
        job.attacked_model_rules.update(dict.fromkeys(nodes.tolist(), make("median", f=0)))
        link.expect(self.model, lambda step: self.star)
        link.set_times(self.begin("work", link, {"times": torch.from_numpy(link.times())})["times"].numpy())
        done = 0
        for step in self.steps() if len(nodes) else ():
            if step <= done:
                continue
            before = torch.from_numpy(link.times())
            with phase("wait"):
                models = await link.gather(self.model, step, self.star, self.models_wanted, minimum=self.fewest[1])
            self.keep("work", link, step - 1, {"times": before})
            step = done = reached(step, models.gathered, nodes, job.f_servers)
            with phase("compute"):
                job.learner.batches.adversary.note_models(nodes, medians := _medians(models, nodes))
                rows, losses = job.learner.gradients(medians, nodes, batch=step)
                del medians
                link.charge(job.learner.batch_size)
            with phase("communicate"):
                columns = {"loss": losses, **self._numbers(nodes)}
                await link.send(self.gradient, step, nodes, rows, along=self.star.back, columns=columns)
            self.record(link, step, nodes=len(losses), loss=float(losses.mean()))
            await self._after_evaluation(link, step)
        self.keep("work", link, done, {"times": torch.from_numpy(link.times())})


def _medians(models: Received, nodes: np.ndarray) -> torch.Tensor:
    """Return the median of the models that each node gets, (k, d); (d,) if all get the same ones."""
    senders = {tuple(models.exchange.senders_of(node).tolist()) for node in nodes.tolist()}
    if models.tamper is None and not models.apart and len(senders) == 1:
        return median(models.of(int(nodes[0])).rows, 0)
    return buffers.stack([median(models.of(node).rows, 0) for node in nodes.tolist()])
