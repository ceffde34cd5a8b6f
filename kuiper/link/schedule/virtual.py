"""The virtual schedule: device profiles decide which rows count, however long the rows really take."""

import time
from contextlib import suppress
from dataclasses import replace
from functools import partial, reduce

import numpy as np
import torch

from kuiper._base.node_sets import among
from kuiper.attacks.adversary import Adversary
from kuiper.errors import QuorumLost
from kuiper.link.answer_sizes import AnswerSizes
from kuiper.link.channel import ATTACHED, PASSES, SUM, Channel
from kuiper.link.clock import Clock, VirtualClock
from kuiper.link.gathered import Attached, Gathered
from kuiper.link.schedule import choice
from kuiper.link.schedule.base import Rows, Schedule
from kuiper.link.schedule.tasks import VirtualTasks
from kuiper.link.schedule.waiting import Quorum
from kuiper.link.transport.base import ANY, Message, Transport
from kuiper.link.transport.wire import answer_bytes, attachment_bytes
from kuiper.topology import Exchange

DEPARTED = "departed"
"""Column with the time at which a row left, for receivers of another role: they do not keep their senders' times."""
_NO_ANSWERS = np.empty(0, np.int64), np.empty(0)


class VirtualSchedule(Schedule):
    """Arrival times are a pure function of profiles, edges and step, so they are known before anything is computed.

    Args:
        timeline: gives the arrival times.
        replicated: False if this process alone keeps the time. It then chooses first, and requests only the answers
            that count. True if every process keeps a copy of all times. Each then waits for all live senders and makes
            the same choice for all receivers, so the copies agree without messages.
        all_to_all: every sender sends to every receiver, so all copies know which senders are lost.
        clock: the time that roles see, if that is not the timeline.
    """

    def __init__(
        self,
        transport: Transport,
        timeline: VirtualClock,
        adversary: Adversary,
        replicated: bool = False,
        all_to_all: bool = False,
        clock: Clock | None = None,
    ) -> None:
        super().__init__(transport, clock or timeline, adversary)
        self.simulated = not replicated
        self.in_flight = VirtualTasks(timeline, int(transport.nodes[0]), self._compute)
        if replicated:
            self.timed = np.arange(len(timeline.times))
        self._timeline = timeline
        self._all_to_all = all_to_all
        self._knows_departures = replicated or transport.in_process
        """False on the only server of a cluster, whose workers have no virtual time of their own."""

    async def answers(self, request: Message, along: Exchange, quorum: Quorum) -> Rows:
        model, step, askers = request.channel, request.step, request.nodes.tolist()
        assert model.reply is not None
        rows: Rows = {}
        if self.simulated:
            along = request.along.back
            live = self._attendance.expected(along.senders)
        else:
            rows = await self.receive_each(model.reply, step, askers, Quorum(minimum=quorum.minimum), request)
            live = among(along.senders, reduce(np.intersect1d, (got.nodes for got in rows.values())))
        adversary = self.adversary.of(model.reply.sender)
        sizes = request.answer_sizes or AnswerSizes()
        attached = partial(_attached_bytes, request.attached, sizes) if model.attached or model.reply.attached else None
        back = along.where(live)
        arrivals = partial(choice.answers, self._timeline, adversary, model, step, back, quorum.size is None, attached)
        for asker, (nodes, times) in (dict.fromkeys(askers, _NO_ANSWERS) | arrivals()).items():
            asked_at = self._timeline.times[asker]
            chosen, seconds, dropped = choice.first(self._timeline, model, step, asker, nodes, times, quorum)
            if asker not in askers:
                continue
            begun = time.monotonic()
            if self.simulated:
                row = request.rows[askers.index(asker)]
                got = await self._compute(model, step, chosen, row, asker, quorum.minimum, request.attached)
            else:
                got = rows[asker].only(among(rows[asker].nodes, chosen))
            if self.simulated and (corrected := _correct_estimates(model.reply, got, sizes)):
                self._timeline.times[asker] = asked_at
                seconds = self._retimed(request, asker, chosen, *arrivals()[asker], quorum, corrected)
            if self.clock is not self._timeline:
                seconds = np.full(len(chosen), time.monotonic() - begun)
            asked = along.senders_of(asker)
            seconds, missing = seconds[chosen.searchsorted(got.nodes)], asked[~among(asked, got.nodes)]
            rows[asker] = replace(got, seconds=seconds, missing=missing, dropped=dropped)
        return rows

    def _retimed(
        self,
        request: Message,
        asker: int,
        chosen: np.ndarray,
        nodes: np.ndarray,
        arrival: np.ndarray,
        quorum: Quorum,
        sizes: AnswerSizes,
    ) -> np.ndarray:
        """Advance the asker's clock again, with the true sizes and work. Return the seconds of the chosen nodes.

        The choice stands, because these nodes have trained. It is only counted if the true values give another one.
        """
        timeline, model, step = self._timeline, request.channel, request.step
        asked_at = timeline.times[asker]
        with suppress(QuorumLost):
            again, seconds, _ = choice.first(timeline, model, step, asker, nodes, arrival, quorum)
            if np.array_equal(again, chosen):
                return seconds
        sizes.misjudged += 1
        order = np.argsort(nodes)
        arrived = arrival[order][np.searchsorted(nodes[order], chosen)]
        timeline.times[asker] = max(timeline.times[asker], arrived.max())
        return arrived - asked_at

    async def _compute(
        self,
        model: Channel,
        step: int,
        nodes: np.ndarray,
        row: torch.Tensor,
        asker: int,
        minimum: int,
        attached: Attached | None = None,
    ) -> Gathered:
        """Request answers and wait for all. The nodes of a lost process are asked again if others take them over.

        A request without nodes only tells the workers that a step has begun.
        """
        assert model.reply is not None
        parts: list[Gathered] = []
        sender = np.array([asker])
        if not len(nodes) and model.asynchronous:
            await self.transport.send(Message(model, step, sender, row[None], Exchange(nodes, nodes)))
        while len(nodes):
            request = Message(
                model, step, sender, row[None], Exchange(nodes, sender.repeat(len(nodes))), attached=attached
            )
            await self.transport.send(request)
            try:
                parts.append(await self.receive(model.reply, step, asker, Quorum(minimum=len(nodes)), request))
                break
            except QuorumLost:
                part = await self.receive(model.reply, step, asker, Quorum(minimum=0))
                reassigned = self._attendance.reassign()
                if not reassigned and len(part.nodes) < minimum:
                    raise
                parts.append(replace(part, rows=part.rows.clone()))  # the mailbox reuses its memory
                nodes = np.setdiff1d(nodes, part.nodes) if reassigned else nodes[:0]
        return Gathered.joined(parts or [Gathered.none(model.reply)], summed=model.reply.layout == SUM)

    async def publish(self, message: Message) -> None:
        channel, times = message.channel, self._timeline.times
        if channel.compressor is not None:  # every copy of the clock charges all peers
            senders = np.unique(message.along.senders) if channel.among_equals else message.nodes
            times[senders] += self._timeline._encoding(channel, senders)
        if self._all_to_all and needs_departures(channel):
            message = message._replace(columns={**(message.columns or {}), DEPARTED: times[message.nodes]})
        elif channel.charged and self._knows_departures:
            self._timeline.departed[channel.number, message.step] = times.copy()
        if message.keep is not None and self._knows_departures:
            message = message._replace(keep=None)  # receivers wait for every row
        await self.transport.send(message)

    async def published(
        self, channel: Channel, step: int, receivers: list[int], along: Exchange, quorum: Quorum
    ) -> tuple[Rows, np.ndarray | None]:
        if not self._knows_departures:
            return await super().published(channel, step, receivers, along, quorum)
        rows = await self.receive_each(channel, step, receivers, Quorum(minimum=quorum.minimum))
        if not channel.charged:
            return rows, None
        timeline, in_time = self._timeline, np.ones(len(along.senders), bool)
        if ANY in rows and rows[ANY].late and (self._all_to_all or quorum.size is not None):
            in_time = ~among(along.senders, rows[ANY].missing)  # a lost sender takes no place in a quorum
        if self._all_to_all and needs_departures(channel):
            timeline.times[rows[ANY].nodes] = np.nan_to_num(rows[ANY].columns[DEPARTED], posinf=0.0)
        departed = timeline.departed.pop((channel.number, step), timeline.times)
        adversary, edges = self.adversary.of(channel.sender), along.where(in_time)
        in_time[np.flatnonzero(in_time)] = choice.first_of_each(
            timeline, adversary, channel, step, departed, edges, quorum
        )
        timeline._decode(channel, along.receivers[in_time])
        return rows, in_time


def _correct_estimates(channel: Channel, got: Gathered, sizes: AnswerSizes) -> AnswerSizes | None:
    """Take the true sizes and work of some answers. Return the estimates that were wrong, or None."""
    passes = channel.passes
    other_sizes = ATTACHED in got.columns and sizes.note(got.nodes, answer_bytes(channel, got))
    other_work = passes is not None and PASSES in got.columns and passes.note(got.nodes, got.columns[PASSES])
    return passes if other_work else sizes if other_sizes else None


def _attached_bytes(sent: Attached | None, sizes: AnswerSizes, nodes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    down = attachment_bytes([sent[node] for node in nodes.tolist()]) if sent else np.zeros(len(nodes), np.int64)
    return down, sizes.of(nodes)


def needs_departures(channel: Channel) -> bool:
    """True for a channel between two roles whose rows are neither requests nor answers."""
    return channel.charged and not (channel.among_equals or channel.reply or channel.to_one)
