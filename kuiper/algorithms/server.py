"""The skeleton of algorithms with one server. It records, evaluates and checkpoints around the loop of a method."""

from abc import abstractmethod
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper.algorithms.base import Algorithm
from kuiper.algorithms.conditions import weighting
from kuiper.compression import ErrorFeedback
from kuiper.errors import JobFailed
from kuiper.link import Channel, Gathered, Link, Request
from kuiper.optim import State


@dataclass
class Server:
    """The server during a step. A method replaces `theta` and `state`, and sets `aggregate` for the record.

    Attributes:
        theta: (d,) the model.
        state: all other tensors that are checkpointed, such as those of the optimizer.
        aggregate: (d,) of this step's gradients or updates.
        weights: (m,) of these in the aggregate; None for equal ones.
        answers, usable, loss: all that arrived, those that `on_nan` lets through, and the mean honest loss.
        before: (d,) the model at the start of the step. It is kept only for the user's `server_update`.
    """

    link: Link
    theta: torch.Tensor
    state: State
    step: int = 0
    aggregate: torch.Tensor = field(init=False)
    weights: np.ndarray | None = None
    answers: Gathered = field(init=False)
    usable: Gathered = field(init=False)
    loss: float | None = None
    before: torch.Tensor | None = field(default=None, init=False)

    def release(self) -> None:
        """Free the gradients or updates of a step, and their aggregate, before the evaluation and the next step."""
        self.aggregate = nothing = self.theta.new_empty(0)
        self.before = None
        self.answers, self.usable = replace(self.answers, rows=nothing), replace(self.usable, rows=nothing)


class ServerAlgorithm(Algorithm):
    """A server that sends requests on the channel `model`, and workers that reply."""

    _workers_step = False
    """True if workers apply the learning rate. The factor of an adaptive schedule then travels in each request, so that
    it also reaches a worker that has restarted, or that trains from the model of an earlier round."""
    _sent_factor: float | None = None

    @property
    def _factor_width(self) -> int:
        """Values at the end of a request that hold the factor: a float64 as four exact 16-bit integers, or none."""
        return 4 if self._workers_step and self.job.ending.schedule else 0

    def _with_factor(self, step: int, rows: torch.Tensor) -> torch.Tensor:
        """Return a request (1, d) with the factor of the learning rate, if workers need it."""
        if not self._factor_width:
            return rows
        parts = np.array([self.lr_scale(step)], "<f8").view("<u2")
        return torch.cat([rows, rows.new_tensor([parts.tolist()])], dim=1)

    def _take_factor(self, request: Request) -> Request:
        """Adopt the factor of a request, and return the request without it."""
        if not self._factor_width:
            return request
        row, parts = request.row.tensor_split([-self._factor_width])
        self._sent_factor = np.array(parts.tolist(), "<u2").view("<f8").item()
        return replace(request, row=row)

    def lr_scale(self, step: int) -> float:
        return super().lr_scale(step) if self._sent_factor is None else self._sent_factor

    @cached_property
    @abstractmethod
    def model(self) -> Channel:
        """The channel of the requests."""

    async def server_steps(self, link: Link, fresh: State) -> AsyncIterator[tuple[int, Server]]:
        """Iterate over the remaining steps, from the checkpoint or else from the initial model and `fresh` state.

        After each step, it records the step, and evaluates and checkpoints when that is due.
        """
        state = self.begin("serve", link, {"theta": self.job.theta, **fresh})
        server = Server(link, state.pop("theta"), state)
        self.evaluate_first(link, server.theta)
        for step in self.steps():
            server.step = step
            self.supply_context(self.job.rule, step, server.theta, server.state)
            self.job.learner.batches.adversary.note_models(link.nodes, server.theta)
            yield step, server
            self._record_outcome(server, self._finish_step(server))
            server.release()
            if self.evaluates(step):
                with self.job.recorder.train_clock.paused():
                    await self._evaluate_step(server)
            await self._after_evaluation(link, step)
            if self._saves_unscored("serve", step):
                self._evaluator.save_model(step, server.theta, {}, "the server")
            self.keep("serve", link, step, {"theta": server.theta, **server.state}, self._changed_workers(server))

    @contextmanager
    def aggregating(self, server: Server, answers: Gathered) -> Iterator[Gathered]:
        """Give a `with` block the usable answers of a step.

        If the answers or the block end the job, the step is recorded first, so that a divergence is on record.

        Raises:
            JobFailed: rows are not finite, and the policy is to stop; or the run has diverged, and must stop.
        """
        with self.job.recorder.phase("aggregate"):
            server.answers, server.loss = answers, self.honest_loss(answers)
            try:
                server.usable = self.policy.gathered(server.step, answers)
            except JobFailed:
                with suppress(JobFailed):  # a divergence: the first error names the nodes
                    self.record(server.link, server.step, loss=server.loss)
                raise
            try:
                yield server.usable
            except Exception:  # of any kind: the rule may be the user's own
                self.record(server.link, server.step, loss=server.loss)
                raise

    def _finish_step(self, server: Server) -> dict[str, Any]:
        """Return the attackers' effect on the aggregate of a step, and the numbers of the workers' functions."""
        measured = self.under_attack(server.usable, server.aggregate, server.weights)
        return measured | self._rejection(server.usable) | self._honest_numbers(server.usable)

    def _record_outcome(self, server: Server, measured: dict[str, Any]) -> None:
        """Write the line of a step."""
        self.job.recorder.train_clock.exclude_writes(server.answers.nodes)
        conditions = self._conditions(server.step, server.usable)
        if "samples" in server.usable.columns and self.job.learner.parameters:
            conditions["weighting"] = weighting(server.weights, server.usable.columns["samples"])
        if self.job.own_server is not None:
            conditions |= self.round_conditions.of_server(self.job.own_server.code.training_steps.get(server.step, 0))
        values = self._step_metrics(server) | measured | {"conditions": conditions}
        self.record_model(server.link, server.step, server.theta, loss=server.loss, **values)

    def _step_metrics(self, server: Server) -> dict[str, Any]:
        return {}

    async def _evaluate_step(self, server: Server) -> None:
        self.evaluate(server.link, server.step, server.theta)

    def _changed_workers(self, server: Server) -> np.ndarray:
        """Return the workers whose state after this step is needed to resume."""
        return server.answers.nodes

    async def send_reply(
        self, link: Link, request: Request, rows: torch.Tensor, columns: dict[str, np.ndarray], feedback: ErrorFeedback
    ) -> None:
        """Send the rows of a request's nodes with error feedback, and record their loss."""
        channel, nodes = self.model.reply, request.nodes
        assert channel is not None
        if (
            self._subclass is not None
            and (self.job.checkpoints.is_on or self.job.checkpoints.step)
            and not self.stateful
        ):
            self._subclass.note_unsaved_reply()
        columns = {name: each for name, each in self._numbers(nodes).items() if name in channel.columns} | columns
        columns |= self._tallied(nodes, channel)
        with self.job.recorder.phase("communicate"):
            rows = feedback.corrected(nodes, rows)
            if (adversary := self.job.learner.batches.adversary).acts_on == "rows":
                adversary.note_models(nodes, request.row[..., : self.job.learner.size])
            sent = await link.send(channel, request.step, nodes, rows, along=request.back, columns=columns)
            feedback.keep(nodes, rows, sent)
        self.record(link, request.step, nodes=len(nodes), loss=self._known_loss(float(columns["loss"].mean())))
