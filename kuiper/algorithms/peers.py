"""The base of peer-to-peer algorithms, with an observer that evaluates and records.

The traffic of the observer is not charged, and attacks do not act on it.
"""

import math
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

import numpy as np
import torch

from kuiper._base.node_sets import among
from kuiper._base.roles import OBSERVER, WORKER
from kuiper._base.score import REJECTED
from kuiper.aggregation.rule import RADII
from kuiper.algorithms.attachments import attached, opened
from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.reports import ATTACKED, MOVED, report_columns, traffic_of
from kuiper.boundary.messages import EMPTY, MAX_BYTES, check, pack, unpack
from kuiper.errors import JobFailed
from kuiper.learner.evaluation.client_scores import NODE_SCORES
from kuiper.learner.evaluation.score_threads import scoring_pool
from kuiper.learner.pool.tasks import Task
from kuiper.link import Channel, Gathered, Link
from kuiper.link.channel import ATTACHED
from kuiper.link.gathered import attached_column
from kuiper.optim import State
from kuiper.topology import Exchange

_NOTHING = np.empty(0, np.int64)
_LEAD_BYTES = 1 << 28
"""Size of the snapshots that may wait for the observer in a job whose peers need not be in step."""


class PeerAlgorithm(Algorithm):
    """Peers that report a loss every step, and their models when an evaluation is due."""

    fewest = 1
    """Nodes without which the job ends."""
    costs: tuple[str, ...] = ()
    """Names of what each peer reports to have spent in a step; the observer adds them up."""

    @property
    def stateful(self) -> bool:
        return True

    @cached_property
    def report(self) -> Channel:
        columns = ("loss", "clock", "finite", *MOVED, *(f"own {name}" for name in self.costs), *self._number_columns)
        columns = (*columns, "trained", *self._rejection_columns, *self._attack_columns, *self._tally_columns)
        channel = Channel("report", 100, 0, WORKER, OBSERVER, columns=columns, charged=False)
        has_late_numbers = self.job.peer_code is not None and self.job.peer_code.function is not None
        return replace(channel, attached=MAX_BYTES, check_attached=check) if has_late_numbers else channel

    def _late_numbers(self, nodes: np.ndarray) -> dict[str, np.ndarray]:
        """Return the numbers (k,) of a step whose names no trial call has shown; NaN where a node has none."""
        return {}

    @property
    def _attack_columns(self) -> tuple[str, ...]:
        return ATTACKED if len(self.job.byzantine) else ()

    @cached_property
    def _rejection_columns(self) -> tuple[str, ...]:
        """Peers report the radii of a defence, and whom they reject in jobs with attackers."""
        if self.job.rule is None or self.job.averages:
            return ()
        return (*RADII, *REJECTED) if len(self.job.byzantine) else RADII

    @cached_property
    def _rejections(self) -> dict[int, dict[str, float]]:
        """Whom each node of this process has rejected in its first aggregation since its last report."""
        return {}

    @cached_property
    def snapshot(self) -> Channel:
        channel = Channel("snapshot", 101, self.job.learner.size, WORKER, OBSERVER, charged=False, _acknowledged=True)
        has_scores = self.job.peer_code is not None
        return replace(channel, attached=MAX_BYTES, check_attached=check) if has_scores else channel

    @cached_property
    def reports(self) -> Exchange:
        """The edges of the reports: from every peer to the observer."""
        return self._to_observer(self.job.nodes)

    def snapshots(self, step: int) -> Exchange:
        """Return the edges of the models that are evaluated at a step."""
        return self._to_observer(self.observed(step) if self.observes(step) else _NOTHING)

    def _possible_snapshots(self, step: int) -> Exchange:
        return self._from_first if self._is_unscored(step) and not self.observes(step) else self.snapshots(step)

    @cached_property
    def _from_first(self) -> Exchange:
        """The edge of the model that is saved before the first evaluation. Sending all models would cost too much."""
        return self._to_observer(self.job.nodes[self.honest(self.job.nodes)][:1])

    def _to_observer(self, nodes: np.ndarray) -> Exchange:
        return Exchange.complete(nodes, np.array([self.job.observer]))

    def observed(self, step: int) -> np.ndarray:
        """Return the nodes whose models are evaluated at a step: the honest ones, or one if all models are equal."""
        return self.job.nodes[self.honest(self.job.nodes)]

    def about(self, step: int) -> dict[str, Any]:
        """Return what an algorithm adds to the record of a step."""
        return {}

    def about_each(self, step: int, nodes: np.ndarray, spent: State) -> dict[str, Any]:
        """Return what an algorithm adds to the record of evaluated peers, from the `costs` (n,) of all so far."""
        return {}

    def own_columns(self, link: Link) -> dict[str, np.ndarray]:
        """Return the clock (k,) of each node of a block after a step, and its `costs`."""
        return {"clock": np.full(len(link.nodes), link.now())}

    async def serve(self, link: Link) -> None:
        job = self.job
        link.expect(self.report, lambda step: self.reports)
        # A model that `_gather_first` does not take must not hold up the reports behind it.
        link.expect(self.snapshot, self._possible_snapshots, first=1 if self.budgets else job.eval_interval - 1)
        nothing = torch.zeros(len(job.nodes), dtype=torch.float64)
        spent = self.begin("serve", link, {name: nothing.clone() for name in self.costs})
        self.evaluate_first(link, job.theta)
        clock = 0.0
        for step in self.steps():
            with job.recorder.phase("wait"):
                received = await link.gather(self.report, step, self.reports, minimum=self.fewest)
            reports = opened(received.gathered, job.theta.device)[0] if self.report.attached else received.gathered
            columns, late = reports.columns, [name for name in reports.columns if name not in self.report.columns]
            clock = max(clock, float(columns["clock"].max()))  # the peer that was latest may be gone
            spent = {name: each.clone() for name, each in spent.items()}  # a checkpoint may hold the old ones
            for name, each in spent.items():
                each.numpy()[reports.nodes] += columns[f"own {name}"]
            values = traffic_of(reports) | self.about(step) | self._honest_numbers(reports)
            values |= self._honest_numbers(reports, sorted(late))
            values |= self._honest_numbers(reports, self._rejection_columns)
            values["conditions"] = self._conditions(step, reports)
            trained = float(columns["trained"].max())
            self.record_step(step, clock, trained_seconds=trained, loss=self.honest_loss(reports), **values)
            bad = reports.nodes[self.honest(reports.nodes) & (columns["finite"] == 0)]
            if len(bad):
                more = f" and {len(bad) - 1} more" if len(bad) > 1 else ""
                job.recorder.watch(step, fault=f"the model of node {bad[0]}{more} has values that are not finite")
            if self.observes(step):
                with job.recorder.phase("wait"):
                    models = await link.gather(self.snapshot, step, self.snapshots(step))
                attachments = models.gathered.columns.get(ATTACHED, ())
                if self.evaluates(step):
                    peers = self.each(models.gathered, reports) | self.about_each(step, models.gathered.nodes, spent)
                    scores = [unpack(each, torch.device("cpu")).get("scores", {}) for each in attachments]
                    self._evaluator.evaluate_models(clock, step, models.gathered.rows, peers=peers, reported=scores)
                elif self._saves_unscored("serve", step):
                    self._save_first(step, models.gathered)
                if self._holds(step):
                    self.budgets.hold(models.gathered.rows, models.gathered.nodes, attachments)
                del models
            elif self._saves_unscored("serve", step):
                await self._gather_first(link, step)
            await self._close_step("serve", link, step, spent, reports.nodes)

    async def _gather_first(self, link: Link, step: int) -> None:
        checkpoints, along = self.job.checkpoints, self._from_first
        if checkpoints.is_binding(step) or checkpoints.timer.is_accepted(step, int(along.senders[0])):
            self._save_first(step, (await link.gather(self.snapshot, step, along, minimum=0)).gathered)

    def _save_first(self, step: int, models: Gathered) -> None:
        if len(models.nodes):
            self._evaluator.save_model(step, models.rows[0], {}, f"peer {models.nodes[0]}")

    async def _close_step(
        self, role: str, link: Link, step: int, state: State, nodes: np.ndarray | None = None
    ) -> None:
        """Learn if the run goes on, and meet at a checkpoint. Nobody rejoins at the last one."""
        await self._after_evaluation(link, step)
        if self.keep(role, link, step, state, nodes) and step < self._last_step:
            await link.meet(step)

    def evaluate(self, link: Link, step: int, theta: torch.Tensor) -> None:
        peers = self.observed(step).tolist() if self.job.peer_code and self.job.peer_code.scores_at_peers else []
        self._evaluator.evaluate(link.now(), step, theta, peers)

    def evaluate_held(self, clock: float, step: int, held: State) -> None:
        models, nodes, scores = held["models"], held.get("nodes"), []
        if (code := self.job.peer_code) is not None and "attached" in held:
            scorer, parts = self._evaluator.scorer_of_peers(nodes), held["attached"].cpu().split(held["sizes"].tolist())
            with self.job.recorder.phase("evaluate"):
                for packed, node, theta in zip(parts, held["nodes"].tolist(), models, strict=True):
                    scores.append(code.scores_with(packed.numpy(), scorer, node, theta))
        self._evaluator.evaluate_models(clock, step, models, owners=nodes, reported=scores)

    def each(self, models: Gathered, reports: Gathered) -> dict[str, list[float]]:
        """Return the ids of the evaluated peers, and of each the training loss and the clock of this step."""
        place = np.searchsorted(reports.nodes, models.nodes).clip(max=len(reports.nodes) - 1)
        columns = {name: reports.columns[name][place].tolist() for name in ("loss", "clock")}
        if self._known_loss(columns["loss"]) is None:
            columns["loss"] = [math.nan] * len(place)
        return {"nodes": models.nodes.tolist(), **columns}

    @asynccontextmanager
    async def report_on_failure(
        self, link: Link, step: int, thetas: torch.Tensor, losses: np.ndarray
    ) -> AsyncIterator[None]:
        """Report the losses of a step to the observer, if the `with` block ends the job."""
        try:
            yield
        except JobFailed:
            await self._report(link, step, thetas, losses)
            raise

    async def report_step(self, link: Link, step: int, thetas: torch.Tensor, losses: np.ndarray, state: State) -> None:
        """Report a step of a block of peers to the observer, and hand in its state."""
        await self._report(link, step, thetas, losses)
        with self.job.recorder.train_clock.paused():
            if self.observes(step):
                if not link.transport.in_process:
                    await self._wait_for_observer(link, step)
                await self._send_snapshots(link, step, thetas, self.snapshots(step))
            elif self._is_unscored(step):
                await self.job.checkpoints.timer.wait_for_plan(step)
                if self._saves_unscored("work", step):
                    await self._send_snapshots(link, step, thetas, self._from_first)
            await self._close_step("work", link, step, state)

    async def _send_snapshots(self, link: Link, step: int, thetas: torch.Tensor, along: Exchange) -> None:
        seen = among(link.nodes, along.senders)
        if seen.any():
            shared = seen.all() and self.job.in_process  # the observer is done with them when `send` returns
            rows = thetas if shared else thetas[torch.from_numpy(np.flatnonzero(seen))]
            scores = {ATTACHED: self._own_scores(step, link.nodes[seen], rows)} if self.snapshot.attached else None
            await link.send(self.snapshot, step, link.nodes[seen], rows, along, scores)

    def _own_scores(self, step: int, nodes: np.ndarray, thetas: torch.Tensor) -> np.ndarray:
        """Return the column ATTACHED with the scores of peers (k,), or with the attributes that a later score needs."""
        code, scorer = self.job.peer_code, self._evaluator.scorer_of_peers(self.observed(step))
        assert code is not None
        calls = self.job.learner.model.node_calls
        has_attributes = any(calls.changes_model(node) for node in nodes.tolist())
        if not (self.evaluates(step) and (code.scores_at_peers or has_attributes)):
            return attached_column([code.packed_attributes(node) for node in nodes.tolist()])
        tasks = (
            Task(partial(code.scores, scorer, node, theta), [node])
            for node, theta in zip(nodes.tolist(), thetas, strict=True)
        )
        with self.job.recorder.phase("evaluate"):
            each = scoring_pool(self.job.learner.model).map(NODE_SCORES, tasks)
            return attached_column([pack({"scores": scores}, "evaluate") for scores in each])

    @cached_property
    def _unacknowledged(self) -> deque[int]:
        """The last steps at which snapshots were due, as many as may wait for the observer.

        That is one, unless the observer may lag for another reason than slow evaluation: it waits for stragglers, which
        the peers of a job with a quorum or deadline do not, and it gets a snapshot of every step under budgets.
        """
        loose = self.several_quorums or self.job.deadline is not None or self.budgets
        return deque(maxlen=max(1, _LEAD_BYTES // (self.snapshot.row_bytes * len(self.job.nodes))) if loose else 1)

    async def _wait_for_observer(self, link: Link, step: int) -> None:
        """Wait until there is room for the snapshots of a step. Peers that send none wait too, to stay in step."""
        if len(self._unacknowledged) == self._unacknowledged.maxlen:
            with self.job.recorder.phase("wait"):
                await link.group.wait_gathered(self._unacknowledged[0])
        self._unacknowledged.append(step)

    async def _report(self, link: Link, step: int, thetas: torch.Tensor, losses: np.ndarray) -> None:
        moved = link.traffic.take()
        columns = {
            "loss": losses,
            **report_columns(thetas, moved, self._attack_columns),
            **self.own_columns(link),
            "trained": np.full(len(link.nodes), self.job.recorder.train_clock.lap(link.now())),
            **self._numbers(link.nodes),
            **self._tallied(link.nodes, self.report),
        }
        for name in self._rejection_columns:
            columns[name] = np.array([self._rejections.get(node, {}).get(name, np.nan) for node in link.nodes.tolist()])
        self._rejections.clear()
        if self.report.attached:
            columns[ATTACHED] = attached([EMPTY] * len(link.nodes), self._late_numbers(link.nodes))
        if self.records:
            self.job.recorder.step(step, clock=link.now(), loss=self._known_loss(float(losses.mean())), **moved)
        await link.send(self.report, step, link.nodes, torch.empty(len(thetas), 0), along=self.reports, columns=columns)
