"""Pair a transport with the schedule that a job's clock calls for."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from kuiper._base.roles import SERVER, WORKER
from kuiper.attacks.adversary import Adversary
from kuiper.link.channel import Channel
from kuiper.link.clock import Clock, InstantClock, VirtualClock
from kuiper.link.coordination import ANSWER, GATHERED, OFFER, VERDICT
from kuiper.link.link import Link
from kuiper.link.placement import Placement
from kuiper.link.schedule.virtual import DEPARTED, VirtualSchedule, needs_departures
from kuiper.link.schedule.wall import WallSchedule
from kuiper.link.transport.attendance import Attendance
from kuiper.link.transport.base import Transport
from kuiper.link.transport.local import LocalTransport, Switchboard


def local_links(workers: int, adversary: Adversary, clock: Clock, others: int = 1) -> list[Link]:
    """Return the two links of a simulation: that of the `others` (servers or observer), and that of the workers.

    One process has no real order of arrival, so on the wall clock all rows arrive at the same instant.
    """
    placement = Placement((np.arange(workers, workers + others), np.arange(workers)), (SERVER, WORKER))
    attendance, switchboard = Attendance(placement, ("ps", "workers")), Switchboard()
    timeline = clock if isinstance(clock, VirtualClock) else InstantClock(workers, others)
    transports = (LocalTransport(rank, attendance, switchboard) for rank in range(2))
    return [Link(VirtualSchedule(transport, timeline, adversary, clock=clock)) for transport in transports]


def network_link(transport: Transport, adversary: Adversary, clock: Clock, several_quorums: bool = False) -> Link:
    """Return the link of one process among several, whose transport carries the `network_channels`.

    A single server keeps the virtual clock alone. Peers, and nodes with `several_quorums`, each keep a copy.
    """
    replicated = several_quorums or SERVER not in transport.attendance.placement.roles
    if isinstance(clock, VirtualClock) and (replicated or transport.rank == 0):
        return Link(VirtualSchedule(transport, clock, adversary, replicated, several_quorums))
    return Link(WallSchedule(transport, adversary))


def network_channels(channels: Sequence[Channel], clock: Clock, several_quorums: bool = False) -> tuple[Channel, ...]:
    """Return an algorithm's channels as they travel between processes, and those of the link itself."""

    def virtual(channel: Channel) -> Channel:
        stamp = (DEPARTED,) if several_quorums and needs_departures(channel) else ()
        # Nodes are also asked later, for a lost process or an older model, and each request is awaited on its own.
        asynchronous = channel.reply is not None
        return replace(channel, columns=(*channel.columns, *stamp), asynchronous=asynchronous, collected=False)

    travelling = map(virtual, channels) if isinstance(clock, VirtualClock) else channels
    return (*travelling, OFFER, ANSWER, GATHERED, VERDICT)
