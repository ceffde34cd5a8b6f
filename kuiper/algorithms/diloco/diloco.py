"""DiLoCo (Douillard et al. 2023) and Streaming DiLoCo (Douillard et al. 2025)."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper.aggregation.rule import Rule
from kuiper.aggregation.split import SplitRule
from kuiper.algorithms.base import Gather
from kuiper.algorithms.checkpointing import Stateful
from kuiper.algorithms.diloco.fragments import split_model
from kuiper.algorithms.diloco.replicas import Replicas, RootReplica
from kuiper.algorithms.diloco.timetable import Synchronization, Timetable
from kuiper.algorithms.local_work import ASSUMED_PASSES, assumed_passes, measured_passes, note_misjudged
from kuiper.algorithms.parts import JobParts
from kuiper.algorithms.server import ServerAlgorithm
from kuiper.learner import Learner
from kuiper.link import SHARED, Channel, Gathered, Link
from kuiper.link.channel import PASSES
from kuiper.optim import SGD, State
from kuiper.topology import Exchange

_FIRST_CHANNEL = 1000
"""Smaller numbers are left to the link's own channels."""


class DiLoCo(ServerAlgorithm):
    """Workers train their own models, and a server takes a Nesterov step on the aggregate of their changes.

    With g the aggregate of the outer gradients (global model - worker's model), the outer step is m <- mu m + g,
    x <- x - eta (g + mu m). A step of the job is an inner step. Workers keep their optimizer's state throughout.

    Each synchronization is one request and its replies. The request holds the fragment that was updated last, and the
    replies hold the outer gradients of the next one.

    Args:
        local_steps: H, the inner steps between two synchronizations of a fragment.
        outer_lr, outer_momentum: eta and mu.
        fragments: P, the parts of the model that are synchronized in turn, one every H / P steps.
        delay: tau, the inner steps between sending an outer gradient and receiving the result.
        mixing: the weight that a worker's own fragment keeps when the result arrives.
    """

    _workers_step = True
    keeps_poison = True

    def __init__(
        self,
        job: JobParts,
        *,
        local_steps: int = 500,
        outer_lr: float = 0.7,
        outer_momentum: float = 0.9,
        fragments: int = 1,
        delay: int = 0,
        mixing: float = 0.0,
        **base: Any,
    ) -> None:
        super().__init__(job, **base)
        self.timetable = Timetable(job.steps, local_steps, fragments, delay)
        job.ending.period = self.timetable.period
        self.fragments = split_model(job, fragments, SGD(outer_lr, outer_momentum, nesterov=outer_momentum > 0))
        self.mixing = mixing
        self.trains_ahead = delay > 0
        self._parts = {prefix: part for each in self.fragments for prefix, part in each.stateful_parts().items()}
        self._passes = assumed_passes(job, local_steps * job.learner.batch_size)
        self._parts |= {ASSUMED_PASSES: self._passes} if self._passes else {}

    async def serve(self, link: Link) -> None:
        job, node = self.job, int(link.nodes[0])
        star, minimum = Exchange.complete(link.nodes, job.senders), len(job.nodes) - job.f
        self._parts["clock "] = link.clock
        async for step, server in self.server_steps(link, {}):
            sync = self.timetable.at(step)
            fragment, updated = self.fragments[sync.fragment], server.theta[None, self.fragments[sync.previous].span]
            updated = self._with_factor(step, updated)
            job.attacked_rules[node], job.attack_states[node] = fragment.rule, fragment.attack.state
            received = await self.send_and_gather(link, self._timed(sync), step, updated, star, None, minimum)
            note_misjudged(job, [self._passes])
            with self.aggregating(server, received.of(node)) as gradients:
                server.aggregate = self.aggregate(step, gradients, job.f, fragment.rule)
                server.theta = fragment.outer_step(server.theta, server.aggregate)
            del received, gradients, updated  # before the next ones are allocated

    async def work(self, link: Link) -> None:
        job, phase = self.job, self.job.recorder.phase
        nodes = np.intersect1d(link.nodes, job.senders)
        state = self.begin("work", link, Replicas.initial_state(job, len(nodes)) | self.errors(len(nodes)))
        replicas = Replicas(job, nodes, state, self.lr_scale)
        requests = [link.requests(channel, len(link.nodes)) for channel in self._requests]
        for sync in map(self.timetable.at, self.steps()):
            if (request := await anext(requests[sync.fragment], None)) is None:
                break
            self.keep("work", link, sync.before.start - 1, state)
            if not len(request.nodes):
                continue
            span, self.model = self.fragments[sync.fragment].span, self._requests[sync.fragment]
            self._training_step.tally.take()  # The server may have trained on root data.
            with phase("compute"):
                replicas.merge(self.fragments[sync.previous].span, self._take_factor(request).row, self.mixing)
                columns = {"loss": replicas.train(sync.before)}
                if self._passes:
                    columns[PASSES] = measured_passes(job, nodes, len(sync.before) * job.learner.batch_size)
                gradients = replicas.outer_gradients(span)
                replicas.restart_diverged()
            await self.send_reply(link, request, gradients, columns, replicas.feedback(span))
            del gradients
            with phase("compute"):
                replicas.train(sync.after)
        await anext(requests[0], None)  # Workers leave after the server.
        await self._after_requests(link)
        self.keep("work", link, self._last_step, state)

    @cached_property
    def _requests(self) -> list[Channel]:
        """For each fragment, the channel that asks for its outer gradients."""
        channels = []
        for index, fragment in enumerate(self.fragments):
            number, width = _FIRST_CHANNEL + 2 * index, self.fragments[index - 1].width + self._factor_width
            reply = self.gradient_channel(
                SERVER, name="outer gradient", number=number + 1, width=fragment.width, compressor=fragment.compressor
            )
            reply = replace(reply, columns=("loss", *self._number_columns, *self._tally_columns))
            reply = reply.with_passes(self._passes)
            channels.append(Channel("model", number, width, SERVER, WORKER, SHARED, reply=reply))
        return channels

    def _timed(self, sync: Synchronization) -> Channel:
        """Return the channel of a synchronization's request, with the samples that the virtual clock charges."""
        request, batch = self._requests[sync.fragment], self.job.learner.batch_size
        assert request.reply is not None
        reply = replace(request.reply, work=len(sync.before) * batch, work_after=len(sync.after) * batch)
        return replace(request, reply=reply)

    @cached_property
    def model(self) -> Channel:
        """The channel of the request that workers are answering."""
        return self._requests[0]

    @property
    def channels(self) -> tuple[Channel, ...]:
        return (*self._requests, *(request.reply for request in self._requests if request.reply is not None))

    @property
    def stateful(self) -> bool:
        return True

    def stateful_parts(self, role: str, nodes: np.ndarray) -> Mapping[str, Stateful]:
        return self._parts if role == "serve" else {}

    def _planned_work(self, step: int) -> tuple[float | np.ndarray, float, float]:
        steps = (step - 1) % self.timetable.period + 1
        return steps, self.lr_scale(step - steps + 1), self.lr_scale(step)

    def _length_dependence(self) -> str:
        if self.job.steps % self.timetable.period:
            return "the last synchronization came early, because the run ended between two"
        return "the last synchronization had no delay" if self.timetable._delay else ""

    def typical_gathers(self, nodes: np.ndarray) -> Iterator[Gather]:
        for request, fragment in zip(self._requests, self.fragments, strict=True):
            if self.hosts_server(nodes) and request.reply:
                yield Gather(request.reply, len(self.job.senders), fragment.rule, self.job.f)

    def row_scale(self, step: int) -> float:
        return -1.0

    def make_root(self, learner: Learner) -> RootReplica:
        job = replace(self.job, learner=learner)
        return RootReplica(job, self.timetable, self.fragments, self.mixing, self.lr_scale)

    def supply_context(self, rule: Rule | SplitRule | None, step: int, theta: torch.Tensor, state: State) -> None:
        """Give the context to the aggregator of the fragment that is due. Its model is that fragment alone."""
        fragment = self.fragments[self.timetable.at(step).fragment]
        super().supply_context(fragment.rule, step, theta, state)
        fragment.rule.context = fragment.rule.context.columns(lambda vector: vector[fragment.span])

    def steps(self) -> Iterator[int]:
        """Iterate over the remaining steps that end with a synchronization. Only these are recorded."""
        return self.timetable.steps_after(self.job.checkpoints.step)

    def evaluates(self, step: int) -> bool:
        """True at the first synchronization at or after each multiple of `eval_interval`, and at the end."""
        return step % self.job.eval_interval < self.timetable.period or step == self.job.steps

    def evaluate_held(self, clock: float, step: int, held: State) -> None:
        super().evaluate_held(clock, step - step % self.timetable.period, held)

    def _rejection(self, gathered: Gathered, rule: Rule | SplitRule | None = None) -> dict[str, float]:
        return super()._rejection(gathered, rule or self.job.attacked_rules[int(self.job.servers[0])])

    def under_attack(
        self,
        gathered: Gathered,
        result: torch.Tensor,
        weights: np.ndarray | None = None,
        rule: Rule | SplitRule | None = None,
    ) -> dict[str, float]:
        rule = rule or self.job.attacked_rules[int(self.job.servers[0])]
        if isinstance(rule, SplitRule):
            gathered, result = replace(gathered, rows=gathered.rows[:, : rule.parameters]), result[: rule.parameters]
        return super().under_attack(gathered, result, weights, rule)
