"""The interface of a schedule, and the real wait for rows that every schedule needs."""

import asyncio
import time
from abc import ABC, abstractmethod
from functools import partial

import numpy as np

from kuiper import random
from kuiper.attacks.adversary import Adversary
from kuiper.errors import QuorumLost
from kuiper.link.channel import Channel
from kuiper.link.clock import Clock
from kuiper.link.gathered import Gathered
from kuiper.link.in_flight import Working
from kuiper.link.schedule.choice import TIE
from kuiper.link.schedule.waiting import Quorum, first_to_arrive
from kuiper.link.transport.base import Message, Transport
from kuiper.link.transport.mailbox import Mailbox
from kuiper.topology import Exchange

Rows = dict[int, Gathered]
"""Rows by receiving node, or for ANY."""
_REASON_SECONDS = 1.0
"""How long a process that has lost its quorum waits for the news that process 0 was lost first."""


class Schedule(ABC):
    """Decides when messages leave, and which rows count.

    Attributes:
        clock: the time that roles see.
        timed: the nodes whose times this link advances and saves.
        simulated: True if only the answers that count are requested. Traffic is then counted as one frame per edge,
            however rows really travel.
    """

    in_flight: Working
    simulated = False

    def __init__(self, transport: Transport, clock: Clock, adversary: Adversary) -> None:
        self.transport = transport
        self.clock = clock
        self.adversary = adversary
        self.timed = transport.nodes
        self._attendance = transport.attendance
        self._ties = partial(random.keys, adversary.seed, TIE)

    @abstractmethod
    async def answers(self, request: Message, along: Exchange, quorum: Quorum) -> Rows:
        """Return the answers that count for each node of this block that has asked."""

    async def publish(self, message: Message) -> None:
        """Send rows that are neither a request nor an answer."""
        await self.transport.send(message)

    async def published(
        self, channel: Channel, step: int, receivers: list[int], along: Exchange, quorum: Quorum
    ) -> tuple[Rows, np.ndarray | None]:
        """Return published rows, and the mask (e,) of the edges that are in time; None if all of these rows count."""
        return await self.receive_each(channel, step, receivers, quorum), None

    async def receive_each(
        self, channel: Channel, step: int, receivers: list[int], quorum: Quorum, request: Message | None = None
    ) -> Rows:
        """Receive for one receiver after the other, within one deadline."""
        rows, ends = {}, time.monotonic() + quorum.timeout
        for receiver in receivers:
            rows[receiver] = await self.receive(channel, step, receiver, quorum, request)
            if quorum.deadline is not None:
                quorum = quorum._replace(deadline=max(0.0, ends - time.monotonic()))
        return rows

    async def receive(
        self, channel: Channel, step: int, receiver: int, quorum: Quorum, request: Message | None = None
    ) -> Gathered:
        """Wait in real time for a quorum of rows. A request that they answer is repeated to processes that rejoin."""
        attendance = self._attendance

        async def select(mailbox: Mailbox) -> np.ndarray:
            rejoin = partial(self._repeat, request) if request else None
            nodes, late = await first_to_arrive(mailbox, step, quorum, attendance.live, self._ties, rejoin)
            if len(late):
                attendance.notify("late", step=step, nodes=late.tolist(), deadline=quorum.deadline)
            return nodes

        try:
            return await self.transport.receive(channel, step, receiver, select)
        except QuorumLost as error:
            if self.transport.rank and await asyncio.to_thread(attendance.first_lost.wait, _REASON_SECONDS):
                attendance.live(self.transport.nodes)  # raises: the others have ended because process 0 has
            raise attendance.explained(error) from None

    async def _repeat(self, request: Message) -> float:
        """Send a request to the processes that have rejoined; return until when others may."""
        until = self._attendance.rejoin_deadline()  # first: a process that rejoins meanwhile must be in one of the two
        if ranks := sorted(self._attendance.readmit(request.step)):
            await self.transport.send(request, ranks)
        return until
