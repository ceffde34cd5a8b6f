"""Operations of all processes together, built from plain messages: agreement and barrier."""

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np
import torch

from kuiper.link.channel import Channel
from kuiper.link.gathered import Gathered
from kuiper.link.schedule.base import Schedule
from kuiper.link.schedule.waiting import Quorum
from kuiper.link.transport.base import ANY, Message
from kuiper.topology import Exchange

OFFER = Channel("offer", 300, 0, sender=None, receiver=None, columns=tuple("abcd"), charged=False)
ANSWER = replace(OFFER, name="answer", number=301)
GATHERED = Channel("gathered", 303, 0, sender=None, receiver=None, charged=False, newest=True)
VERDICT = replace(GATHERED, name="verdict", number=304, columns=("stopped", "factor"))


class Group:
    """The processes of a job. The first node of each, its leader, sends and receives for it."""

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self._transport = schedule.transport
        self._attendance = schedule.transport.attendance
        self._leaders = np.array([block[0] for block in self._attendance.blocks])
        self._leader = schedule.transport.nodes[:1]
        if self._transport.rank and not self._transport.in_process:
            self._expect(GATHERED, self._leaders[:1])
            self._expect(VERDICT, self._leaders[:1])

    async def meet(self, step: int) -> None:
        """Wait until every process has reached this step.

        A restarted peer that all are connected to takes part from the next one on, and learns so by `rejoin`.
        """

        def choose(offers: dict[int, list[float]]) -> list[float]:
            ranks = {returned for _, returned, *_ in offers.values()}
            return [step, ranks.pop() if len(ranks) == 1 else 0]

        _, returned, *_ = await self.consult(step + 1, [step, self._attendance.returned], choose)  # 1: at the start
        if returned:
            self._attendance.readmit(step + 1, int(returned))
            if not self._transport.rank:
                await self._tell([int(returned)], ANSWER, 1, [step, self._schedule.clock.now()])
                self._attendance.on_readmit(int(returned))

    async def acknowledge(self, step: int) -> None:
        """On process 0, tell all others that it has gathered the rows of a step."""
        await self._tell(np.flatnonzero(self._attendance.alive)[1:].tolist(), GATHERED, step, ())

    async def wait_gathered(self, step: int) -> None:
        """Wait until process 0 has acknowledged this step or a later one.

        Raises:
            JobFailed: process 0 is lost.
        """
        await self._receive(GATHERED, step)

    async def _share(self, step: int, verdict: Sequence[float]) -> Sequence[float]:
        """Return process 0's verdict on the evaluation of this step, or of a later one. Only the others wait."""
        if not self._transport.rank:
            return await self._tell(np.flatnonzero(self._attendance.alive)[1:].tolist(), VERDICT, step, verdict)
        received = await self._receive(VERDICT, step)
        return [float(received.columns[name][0]) for name in VERDICT.columns]

    async def rejoin(self) -> tuple[int, float]:
        """Wait until the others let this restarted peer take part; return the step that they have reached, and when."""
        step, now, *_ = await self._answer(1)
        return int(step), now

    async def consult(
        self, number: int, numbers: Sequence[float], answer: Callable[[dict[int, list[float]]], Sequence[float]]
    ) -> list[float]:
        """Send up to four numbers to process 0, from every live process; it sends one answer to all.

        Args:
            number: of the consultation: later ones have larger numbers.
            numbers: those of this process.
            answer: used on process 0: the numbers by rank -> the answer.
        """
        self._expect(OFFER, self._leaders[1:])
        if self._transport.rank:
            await self._tell([0], OFFER, number, numbers)
            return await self._answer(number)
        offers = await self._receive(OFFER, number)
        table = np.stack(list(offers.columns.values()), axis=1).tolist()
        reply = answer(dict(zip(self._attendance.rank_of[offers.nodes].tolist(), table, strict=True)))
        return await self._tell(np.flatnonzero(self._attendance.alive)[1:].tolist(), ANSWER, number, reply)

    async def _tell(self, ranks: list[int], channel: Channel, number: int, values: Sequence[float]) -> list[float]:
        """Send numbers, padded with zeros to the columns of the channel, and return them."""
        padded = np.pad(np.array(values, float), (0, len(channel.columns) - len(values)))
        columns, along = dict(zip(channel.columns, padded[:, None], strict=True)), self._edges(self._leader, ranks)
        await self._transport.send(Message(channel, number, self._leader, torch.empty(1, 0), along, columns), ranks)
        return padded.tolist()

    async def _answer(self, number: int) -> list[float]:
        self._expect(ANSWER, self._leaders[:1])
        answered = await self._receive(ANSWER, number)
        return [float(column[0]) for column in answered.columns.values()]

    def _edges(self, senders: np.ndarray, ranks: list[int]) -> Exchange:
        return Exchange.complete(np.sort(senders), np.sort(self._leaders[ranks]))

    def _expect(self, channel: Channel, senders: np.ndarray) -> None:
        self._transport.expect(channel, lambda step: self._edges(senders, [self._transport.rank]))

    async def _receive(self, channel: Channel, step: int) -> Gathered:
        return await self._schedule.receive(channel, step, ANY, Quorum())
