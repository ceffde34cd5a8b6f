"""The link of servers, or of peers, that each take the first rows of all senders, on a virtual clock over processes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import reduce

import numpy as np
import torch

from kuiper.link.base import AsReceived
from kuiper.link.channel import Channel
from kuiper.link.choice import answers, first, first_of_each
from kuiper.link.gathered import Received
from kuiper.link.local import ANY, tampering
from kuiper.link.remote import RemoteLink
from kuiper.link.virtual_peers import VirtualPeers
from kuiper.topology import Exchange

DEPARTED = "departed"
"""Column with the time at which a row left, for receivers of another role: they do not keep their senders' times."""


def stamped(channels: Sequence[Channel]) -> tuple[Channel, ...]:
    """Return the channels with DEPARTED on those between roles whose rows are neither requests nor answers."""
    return tuple(
        replace(one, columns=(*one.columns, DEPARTED))
        if one.charged and not (one.among_equals or one.reply or one.to_one)
        else one
        for one in channels
    )


class VirtualQuorums(VirtualPeers):
    """A gather waits for the rows of all live senders, and counts those that are first on the virtual clock.

    Every process makes the choice of a simulation for all receivers, and so keeps the times of all nodes of its role.
    Every sender has to send to every receiver, on channels that are `stamped`.
    """

    async def send(
        self,
        channel: Channel,
        step: int,
        nodes: np.ndarray,
        rows: torch.Tensor,
        along: Exchange,
        columns: dict[str, np.ndarray] | None = None,
        keep: int | None = None,
    ) -> AsReceived:
        channel = self._channels[channel.number]
        if DEPARTED in channel.columns:
            columns = {**(columns or {}), DEPARTED: self.clock.times[nodes]}
        elif channel.charged and not (channel.reply or channel.to_one):
            self._departed[channel.number, step] = self.times()
        return await RemoteLink.send(self, channel, step, nodes, rows, along, columns)

    async def gather(
        self,
        channel: Channel,
        step: int,
        along: Exchange,
        quorum: int | None = None,
        deadline: float | None = None,
        minimum: int = 1,
    ) -> Received:
        if not channel.charged:
            return await super().gather(channel, step, along, minimum=minimum)
        if channel.to_one:
            return await self._first_answers(channel, step, along, quorum, deadline, minimum)
        got = await self._gathered(channel, ANY, step, minimum=minimum)
        if DEPARTED in got.columns:
            self.clock.times[got.nodes] = np.nan_to_num(got.columns[DEPARTED], posinf=0.0)
        departed, adversary = (
            self._departed.pop((channel.number, step), self.times()),
            self._adversary.of(channel.sender),
        )
        edges = along.where(np.isin(along.senders, got.nodes))
        in_time = first_of_each(self.clock, adversary, channel, step, departed, edges, quorum, deadline, minimum)
        counts = edges.where(in_time).to(self.nodes)
        self.traffic.add(rows=len(counts.senders), late=len(along.to(self.nodes).senders) - len(counts.senders))
        return Received(got, counts, tampering(adversary, step, self._own.get(channel.number)))

    async def _first_answers(
        self, channel: Channel, step: int, back: Exchange, quorum: int | None, deadline: float | None, minimum: int
    ) -> Received:
        """Gather the answers to the requests of this block's nodes."""
        asked, adversary = self._asked[channel.number], self._adversary.of(channel.sender)
        received = {node: await self._gathered(channel, node, step, minimum=minimum) for node in asked.nodes.tolist()}
        live = back.where(np.isin(back.senders, reduce(np.intersect1d, (got.nodes for got in received.values()))))
        for asker, arrivals in answers(self.clock, adversary, asked.channel, step, live).items():
            chosen, seconds, _ = first(self.clock, asked.channel, step, asker, *arrivals, quorum, deadline, minimum)
            if asker in received:
                got = received[asker].only(np.isin(received[asker].nodes, chosen))
                rows = adversary.arriving(asker, chosen, got.rows, step, shared=False)
                missing = np.setdiff1d(back.senders_of(asker), chosen)
                received[asker] = replace(got, rows=rows, seconds=seconds, missing=missing)
                self.traffic.add(rows=len(chosen), late=len(missing))
        return Received(next(iter(received.values())), back, apart=received)
