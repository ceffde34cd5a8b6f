"""The wall-clock schedule: the rows that really arrive first count."""

import time
from dataclasses import replace

import numpy as np

from kuiper.attacks.adversary import Adversary
from kuiper.errors import QuorumLost
from kuiper.link.channel import Channel
from kuiper.link.clock import WallClock
from kuiper.link.gathered import Gathered
from kuiper.link.in_flight import Working
from kuiper.link.schedule.base import Rows, Schedule
from kuiper.link.schedule.waiting import Quorum
from kuiper.link.transport.base import Message, Transport
from kuiper.link.transport.mailbox import Mailbox
from kuiper.link.transport.newest import CollectedMailbox
from kuiper.topology import Exchange


class WallSchedule(Schedule):
    """Every node that is asked computes, and quorums and deadlines apply in real time."""

    def __init__(self, transport: Transport, adversary: Adversary) -> None:
        super().__init__(transport, WallClock(), adversary)
        self.in_flight = WallTasks(transport)

    async def answers(self, request: Message, along: Exchange, quorum: Quorum) -> Rows:
        assert request.channel.reply is not None
        return await self.receive_each(request.channel.reply, request.step, request.nodes.tolist(), quorum, request)


class WallTasks(Working):
    """The requests that other processes work on. The state is empty: restarted processes have forgotten them."""

    def __init__(self, transport: Transport) -> None:
        self.state, self.models = {}, {}
        self._transport = transport
        self._attendance = transport.attendance
        self._open: dict[int, tuple[int, int]] = {}
        """By node, the step of its request, and how often it had lost its process by then."""

    @property
    def working(self) -> np.ndarray:
        return np.array(sorted(self._open), np.int64)

    def free(self, nodes: np.ndarray, concurrency: int) -> np.ndarray:
        """Give no process much more than its share, so that a slow one does not hold up the others."""
        rank_of, alive = self._attendance.rank_of, self._attendance.alive
        load = np.bincount(rank_of[self.working], minlength=len(alive))
        return super().free(nodes[load[rank_of[nodes]] * (alive.sum() - 1) < concurrency], concurrency)

    async def collect(self, channel: Channel, count: int, concurrency: int | None, oldest: int) -> Gathered:
        missing: list[int] = []

        async def select(mailbox: Mailbox) -> np.ndarray:
            while True:
                mailbox.signal.clear()
                missing.extend(self._expire(mailbox, oldest))
                nodes, frames = mailbox.arrivals(oldest)
                done = nodes[frames > 0][np.argsort(frames[frames > 0], kind="stable")]
                if len(done) < count:
                    await self._begin(concurrency, running=len(nodes) - len(done))
                if len(done) >= min(count, len(self._open)):
                    break
                await mailbox.signal.wait()
            if not len(done) and not missing:  # the caller asks again once a process has rejoined
                if (until := self._attendance.rejoin_deadline()) <= time.monotonic():
                    raise self._nobody(channel)
                await mailbox.signal.wait(until)
            return np.sort(done[:count])

        try:
            got = await self._transport.receive(channel, self.request.step, int(self.request.nodes[0]), select)
        except QuorumLost as error:
            raise self._attendance.explained(error) from None
        if not len(got.nodes):
            self._attendance.readmit(self.request.step)
        for node in got.nodes.tolist():
            del self._open[node]
        if self.keeps_models:
            [self.models[self.request.step]] = self.request.rows
            self.models = {step: self.models[step] for step, _ in self._open.values()}
        return replace(got, missing=np.unique(np.array(missing, np.int64)))

    async def _begin(self, concurrency: int | None, running: int) -> None:
        """Send the newest request to as many nodes as may begin."""
        self._waiting = self._waiting[self._attendance.live(self._waiting)]
        nodes, request = np.sort(self._dequeue(concurrency, running)), self.request
        self._open |= {node: (request.step, self._attendance.losses[node]) for node in nodes.tolist()}
        await self._transport.send(request._replace(along=Exchange.complete(request.nodes, nodes), keep=None))

    def _expire(self, mailbox: Mailbox, oldest: int) -> list[int]:
        """Cancel requests from before `oldest`, and those that a lost process has not answered; return their nodes."""
        assert isinstance(mailbox, CollectedMailbox), "collect needs a channel with collected=True"
        nodes, frames = mailbox.arrivals(oldest)
        steps, losses = np.array([self._open[node] for node in nodes.tolist()]).reshape(-1, 2).T
        lost = ~self._attendance.live(nodes) | (self._attendance.losses[nodes] != losses)
        expired = nodes[(steps < oldest) | (lost & (frames == 0))]
        mailbox.cancel(expired)
        for node in expired.tolist():
            del self._open[node]
        return expired.tolist()
