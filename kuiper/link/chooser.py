"""Requests whose answers arrive at known times: the ones that count are chosen first, and only those are computed."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

import numpy as np
import torch

from kuiper.attacks.adversary import Adversary
from kuiper.link.base import Traffic
from kuiper.link.channel import Channel
from kuiper.link.choice import answers, first
from kuiper.link.clock import VirtualClock
from kuiper.link.gathered import Gathered, Received
from kuiper.link.in_flight import Compute, InFlight
from kuiper.link.mesh.wire import node_bytes
from kuiper.topology import Exchange

_NONE = np.empty(0, np.int64), np.empty(0)


class Chooser:
    """The requests of a link's nodes. It counts a frame for each answer, however they really travel.

    Args:
        nodes: (k,) that ask.
        clock: None where nothing takes time.
        adversary: of the job.
        traffic: of the link.
        connected: mask (m,) of the given nodes that can answer.
        compute: has nodes answer.
    """

    def __init__(
        self,
        nodes: np.ndarray,
        clock: VirtualClock | None,
        adversary: Adversary,
        traffic: Traffic,
        connected: Callable[[np.ndarray], np.ndarray],
        compute: Compute,
    ) -> None:
        self.in_flight = InFlight(clock, int(nodes[0]))
        self._clock = clock
        self._adversary = adversary
        self._traffic = traffic
        self._connected = connected
        self._compute = compute
        self._asked: dict[int, tuple[Channel, int, np.ndarray, torch.Tensor, Exchange]] = {}
        """By the number of the channel of the answers: that of the rows, the step, the senders, rows and edges."""

    def ask(self, model: Channel, step: int, nodes: np.ndarray, rows: torch.Tensor, along: Exchange) -> None:
        """Take the rows (k, d) of nodes (k,), for `gather` or `collect`."""
        assert model.reply is not None
        self._asked[model.reply.number] = (model, step, nodes, rows, along)

    def asked(self, channel: Channel) -> bool:
        """True if a request waits for answers on a channel."""
        return channel.number in self._asked

    async def gather(self, channel: Channel, quorum: int | None, deadline: float | None, minimum: int) -> Received:
        """Return the answers that count, asker by asker, see `Link.gather`."""
        model, step, askers, rows, along = self._asked.pop(channel.number)
        adversary, received = self._adversary.of(channel.sender), {}
        back = along.where(self._connected(along.receivers)).back
        asked_of = answers(self._clock, adversary, model, step, back)
        for asker, row in zip(askers.tolist(), rows, strict=True):
            asked = along.back.senders_of(asker)
            chosen, seconds, dropped = first(
                self._clock, model, step, asker, *asked_of.get(asker, _NONE), quorum, deadline, minimum
            )
            begun = time.monotonic()
            got = await self._compute(model, step, chosen, row, asker, minimum)
            seconds = seconds[np.isin(chosen, got.nodes)]
            if self._clock is None:
                seconds = np.full(len(chosen), time.monotonic() - begun)
            attacked = adversary.arriving(asker, got.nodes, got.rows, step)
            got = replace(got, rows=attacked, seconds=seconds, missing=np.setdiff1d(asked, got.nodes), dropped=dropped)
            self._count(channel, int((asked != asker).sum()), got)  # an answer to oneself does not travel
            received[asker] = got
        return Received(next(iter(received.values())), back, apart=received)

    async def collect(self, channel: Channel, count: int, concurrency: int | None, oldest: int) -> Gathered:
        """Return the first answers that come, see `Link.collect`."""
        if self.asked(channel):
            model, step, _, [row], along = self._asked.pop(channel.number)
            self.in_flight.ask(model, step, along.receivers[self._connected(along.receivers)], row)
        got = await self.in_flight.collect(channel, count, concurrency, oldest, self._compute)
        self._count(channel, len(got.nodes) + got.late, got)
        adversary, server = self._adversary.of(channel.sender), self.in_flight.server
        return replace(got, rows=adversary.arriving(server, got.nodes, got.rows, self.in_flight.version))

    def _count(self, channel: Channel, answers: int, got: Gathered) -> None:
        self._traffic.add(bytes_in=answers * node_bytes(channel), rows=len(got.nodes), late=got.late)
