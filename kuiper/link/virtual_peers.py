"""The link of peers in several processes that keep a virtual clock together, without a message about it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import torch

from kuiper.link.base import AsReceived
from kuiper.link.channel import Channel
from kuiper.link.clock import VirtualClock
from kuiper.link.gathered import Received
from kuiper.link.remote import RemoteLink
from kuiper.roles import WORKER
from kuiper.topology import Exchange


class VirtualPeers(RemoteLink):
    """Every process keeps the times of all nodes, pure functions of profiles, graph and step, so that all agree.

    A gather waits for rows however long they really take; those count that come by the deadline on the virtual clock.

    Args:
        clock: equal in all processes.
        link: what `RemoteLink` takes.
    """

    clock: VirtualClock

    def __init__(self, clock: VirtualClock, *link: Any) -> None:
        super().__init__(*link)
        self.clock = clock
        self._departed: dict[tuple[int, int], np.ndarray] = {}
        """By channel and step, when the row of each node left."""

    def charge(self, samples: float) -> None:
        self.clock.charge(self._placement.nodes_of(WORKER), samples)

    def times(self) -> np.ndarray:
        """(n + 1,): the time of every node of the job."""
        return self.clock.times.copy()

    def set_times(self, times: np.ndarray) -> None:
        """Continue from what `times` returned, or from one time for all nodes."""
        self.clock.times[:] = times if len(times) == len(self.clock.times) else times.max()

    async def reduce(
        self, step: int, nodes: np.ndarray, rows: torch.Tensor, dtype: torch.dtype, finite: bool = False
    ) -> torch.Tensor:
        self.clock.all_reduce(rows.shape[1] * dtype.itemsize, self._placement.nodes_of(WORKER))
        return await super().reduce(step, nodes, rows, dtype, finite)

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
        if channel.charged:
            self._departed[channel.number, step] = self.clock.times.copy()
        return await super().send(channel, step, nodes, rows, along, columns)

    async def gather(
        self,
        channel: Channel,
        step: int,
        along: Exchange,
        quorum: int | None = None,
        deadline: float | None = None,
        minimum: int = 1,
    ) -> Received:
        received = await super().gather(channel, step, along, quorum, None, minimum)
        if not channel.charged:
            return received
        in_time = self.clock.exchange(channel, self._departed.pop((channel.number, step)), along, deadline)
        if in_time.all():
            return received
        counts = along.where(in_time)
        here = received.exchange.where(_among(received.exchange, counts))
        late = len(received.exchange.senders) - len(here.senders)
        self.traffic.add(rows=-late, late=late)
        apart = {node: got.only(np.isin(got.nodes, counts.senders_of(node))) for node, got in received.apart.items()}
        return replace(received, exchange=here, apart=apart, in_time=in_time)


def _among(edges: Exchange, others: Exchange) -> np.ndarray:
    """Mask (e,) of the edges that are among others."""
    base = 1 + max(edges.senders.max(initial=0), others.senders.max(initial=0))
    return np.isin(edges.receivers * base + edges.senders, others.receivers * base + others.senders)
