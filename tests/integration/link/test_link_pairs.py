"""One table of scenarios over every valid pair of transport and clock.

Node 4 is the server or observer. On the virtual clock worker i needs
SECONDS[i] for one row, and the network is free.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import combinations
from multiprocessing import Pipe
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from kuiper._base.roles import OBSERVER, SERVER, WORKER
from kuiper.attacks.adversary import Adversary
from kuiper.devices.profiles import Profiles
from kuiper.errors import QuorumLost
from kuiper.link import EDGE, SHARED, STEP, SUM, Channel, Gathered, Link
from kuiper.link.build import local_links, network_channels, network_link
from kuiper.link.clock import Clock, VirtualClock, WallClock
from kuiper.link.placement import Placement
from kuiper.link.reduction import reduce_channels
from kuiper.link.transport.attendance import Attendance
from kuiper.link.transport.collective import CollectiveTransport, announcements
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.local import LocalTransport
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.link.transport.mesh.transport import MeshTransport
from kuiper.topology import Exchange
from tests.integration import toy_transport
from tests.integration.toy_transport import PipeTransport
from tests.support.forking import begin

NAMES, WORKERS, SECONDS, TIMEOUT = ["ps", "worker_1", "worker_2"], np.arange(4), np.array([12.0, 3, 9, 6]), 120
GRADIENT = Channel("gradient", 2, 3, layout=EDGE, columns=("id",), work=1000)
MODEL = Channel("model", 1, 3, SERVER, WORKER, SHARED, reply=GRADIENT)
SUMMED = replace(MODEL, reply=replace(GRADIENT, layout=SUM))
COLLECTED = replace(MODEL, asynchronous=True, reply=replace(GRADIENT, collected=True))
GOSSIP = Channel("gossip", 3, 3, WORKER, WORKER)
PER_EDGE = replace(GOSSIP, layout=EDGE)
STAR, RING = Exchange.complete(np.array([4]), WORKERS), Exchange.between_pairs(WORKERS, (WORKERS + 1) % 4)
Scenario = Callable[[Link, bool], Awaitable[None]]


def rows_of(values: np.ndarray) -> torch.Tensor:
    return torch.from_numpy(values).float()[:, None].repeat(1, 3)


async def answer(link: Link, model: Channel) -> None:
    """Node i answers the model plus i."""
    async for request in link.requests(model, 4):
        rows = request.row + rows_of(request.nodes)
        rows = rows.sum(0, keepdim=True) if model.reply.layout == SUM else rows
        await link.send(model.reply, request.step, request.nodes, rows, request.back, {"id": request.nodes * 1.0})


async def ask(link: Link, model: Channel, step: int, **quorum: int) -> Gathered:
    await link.send(model, step, link.nodes, torch.full((1, 3), 10.0 * step), STAR)
    got = (await link.gather(model.reply, step, STAR.back, **quorum)).of(4)
    assert got.columns["id"].tolist() == got.nodes.tolist() and sorted([*got.nodes, *got.missing]) == [0, 1, 2, 3]
    return got


async def answers_come_in_node_order(link: Link, virtual: bool) -> None:
    for step in (1, 2):
        assert torch.equal((await ask(link, MODEL, step)).rows, rows_of(10 * step + WORKERS))
    assert link.traffic.take()["rows"] == 8 and (not virtual or link.now() == 24)


async def a_quorum_is_exact(link: Link, virtual: bool) -> None:
    got = await ask(link, MODEL, 1, quorum=3)
    assert torch.equal(got.rows, rows_of(10 + got.nodes)) and got.late == link.traffic.take()["late"] == 1
    assert not virtual or (got.nodes.tolist(), got.seconds.tolist(), link.now()) == ([1, 2, 3], [3, 9, 6], 9)


async def too_few_senders_are_an_error(link: Link, virtual: bool) -> None:
    with pytest.raises(QuorumLost, match="5 are needed"):
        await ask(link, MODEL, 1, minimum=5)


async def partial_sums_add_up(link: Link, virtual: bool) -> None:
    assert (await ask(link, SUMMED, 1)).rows.tolist() == [[46.0] * 3]


async def each_answer_is_collected_once(link: Link, virtual: bool) -> None:
    await link.send(COLLECTED, 1, link.nodes, torch.full((1, 3), 10.0), STAR)
    first = await link.collect(COLLECTED.reply, 1)
    assert link.in_flight.free(WORKERS, 8).tolist() == first.nodes.tolist()
    await link.send(COLLECTED, 2, link.nodes, torch.full((1, 3), 20.0), Exchange.complete(link.nodes, first.nodes))
    rest, steps = await link.collect(COLLECTED.reply, 4), 1 + np.isin(WORKERS, first.nodes)
    assert rest.columns[STEP].tolist() == steps.tolist() and torch.equal(rest.rows, rows_of(10 * steps + WORKERS))
    assert not virtual or (first.nodes.tolist(), link.now()) == ([1], 12)


async def a_lost_process_costs_only_its_rows(link: Link, virtual: bool) -> None:
    assert torch.equal((await ask(link, MODEL, 1)).rows, rows_of(np.array([10, 11])))
    assert link.lost(WORKERS).tolist() == [False, False, True, True]


async def a_lost_peer_takes_no_place_in_a_quorum(link: Link, virtual: bool) -> None:
    """On the virtual clock the lost nodes 2 and 3 would come before node 0."""
    everyone = Exchange.complete(WORKERS, WORKERS)
    link.expect(GOSSIP, lambda step: everyone)
    link.charge(1000)
    await link.send(GOSSIP, 1, link.nodes, rows_of(link.nodes), everyone)
    assert (await link.gather(GOSSIP, 1, everyone, quorum=2)).of(1).nodes.tolist() == [0, 1]


async def peers_hear_their_neighbours(link: Link, virtual: bool) -> None:
    link.expect(GOSSIP, lambda step: RING)
    link.charge(1000)
    await link.send(GOSSIP, 1, link.nodes, rows_of(link.nodes), RING)
    received = await link.gather(GOSSIP, 1, RING)
    for node in link.nodes.tolist():
        assert received.of(node).rows[:, 0].tolist() == ([0, 2] if node % 2 else [1, 3])
    assert not virtual or link.clock.times_of(WORKERS).tolist() == [12, 12, 9, 12]


async def each_edge_has_its_own_row(link: Link, virtual: bool) -> None:
    """On the virtual clock the row of node 0 misses the deadline of node 1."""
    link.expect(PER_EDGE, lambda step: RING)
    link.charge(1000)
    leaving = RING.where(np.isin(RING.senders, link.nodes))
    await link.send(PER_EDGE, 1, link.nodes, rows_of(10 * leaving.senders + leaving.receivers), RING)
    received = await link.gather(PER_EDGE, 1, RING, deadline=7 if virtual else None)
    expected = [[10, 30], [21] if virtual else [1, 21], [12, 32], [3, 23]]
    for node in link.nodes.tolist():
        assert received.of(node).rows[:, 0].tolist() == expected[node]
    assert link.traffic.take()["late"] == (virtual and 1 in link.nodes)


async def a_reduce_gives_all_the_mean(link: Link, virtual: bool) -> None:
    link.charge(1000)
    assert (await link.reduce(1, link.nodes, rows_of(link.nodes), torch.float32)).tolist() == [1.5] * 3
    rows = rows_of(np.array([3, np.inf, 6, 9])[link.nodes])
    assert (await link.reduce(2, link.nodes, rows, torch.float32, finite=True)).tolist() == [6] * 3
    assert not virtual or link.now() == 12


PAIRS = [*((name, virtual) for name in ("local", "mesh", "pipe") for virtual in (False, True)), ("collective", False)]
SCENARIOS: dict[Scenario, tuple[Channel, tuple[str, ...]]] = {  # the channel, and the transports that do not offer it
    answers_come_in_node_order: (MODEL, ()),
    a_quorum_is_exact: (MODEL, ("collective",)),
    too_few_senders_are_an_error: (MODEL, ("collective",)),
    partial_sums_add_up: (SUMMED, ("collective",)),
    each_answer_is_collected_once: (COLLECTED, ("collective",)),
    a_lost_process_costs_only_its_rows: (MODEL, ("collective", "local")),
    a_lost_peer_takes_no_place_in_a_quorum: (GOSSIP, ("collective", "local")),
    peers_hear_their_neighbours: (GOSSIP, ("collective",)),
    each_edge_has_its_own_row: (PER_EDGE, ("collective",)),
    a_reduce_gives_all_the_mean: (GOSSIP, ()),
}


async def play(scenario: Scenario, link: Link, virtual: bool) -> None:
    """Run a scenario on the server if its channel has a reply, else on the peers."""
    channel, without = SCENARIOS[scenario]
    await link.start()
    if "local" in without and 3 in link.nodes:  # the scenarios in which a process fails
        return await link.close(failed=True)
    try:
        if (4 in link.nodes) == (channel.reply is not None):
            await scenario(link, virtual)
        elif channel.reply is not None:
            await answer(link, channel)
        if channel.reply is None:
            await link.meet(1)
    finally:
        await link.close()


def clock_of(virtual: bool) -> Clock:
    return VirtualClock(Profiles(SECONDS / 3, np.full(4, np.inf), np.zeros(4), np.inf)) if virtual else WallClock()


def play_rank(scenario: Scenario, kind: str, virtual: bool, rank: int, ends: Any, port: int) -> None:
    channel, clock, cpu = SCENARIOS[scenario][0], clock_of(virtual), torch.device("cpu")
    first, more = (SERVER, [channel.reply]) if channel.reply else (OBSERVER, reduce_channels(3, 2, torch.float32))
    placement = Placement((np.array([4]), WORKERS[:2], WORKERS[2:]), (first, WORKER, WORKER))
    channels = network_channels([channel, *more], clock)
    channels = announcements(channels) if kind == "collective" else channels
    inbox = Inbox(rank, Attendance(placement, NAMES), channels)
    if kind == "pipe":
        transport = PipeTransport(inbox, ends)
    else:
        mesh = Mesh(rank, NAMES, channels, placement, inbox, "run", None)
        transport = MeshTransport(mesh, cpu) if kind == "mesh" else CollectiveTransport(mesh, cpu)
        mesh.accept(ends)
        if rank:
            mesh.join("127.0.0.1", port, TIMEOUT)
        else:
            mesh.wait_joined(TIMEOUT)
        mesh.connect_all(TIMEOUT)
    link = network_link(transport, Adversary(WORKERS[:0]), clock)
    asyncio.run(asyncio.wait_for(play(scenario, link, virtual), TIMEOUT))


def pipes() -> list[dict[int, Any]]:
    ends: list[dict[int, Any]] = [{} for _ in NAMES]
    for one, other in combinations(range(len(NAMES)), 2):
        ends[one][other], ends[other][one] = Pipe()
    return ends


def in_processes(function: Callable[..., None], arguments: list[tuple]) -> None:
    processes = [begin(function, *each) for each in arguments]
    for process in processes:
        process.join(TIMEOUT)
        process.kill()
    assert [process.exitcode for process in processes] == [0] * len(processes)


async def together(coroutines: Any) -> None:
    await asyncio.gather(*coroutines)


@pytest.mark.parametrize(("scenario", "kind", "virtual"), [
    pytest.param(scenario, kind, virtual, id=f"{scenario.__name__}-{kind}-{'virtual' if virtual else 'wall'}")
    for scenario, (_, without) in SCENARIOS.items() for kind, virtual in PAIRS if kind not in without
])
def test_every_pair(scenario: Scenario, kind: str, virtual: bool) -> None:
    if kind == "local":
        links = local_links(4, Adversary(WORKERS[:0]), clock_of(virtual))
        return asyncio.run(together(play(scenario, link, virtual) for link in links))
    ends = pipes() if kind == "pipe" else [socket.create_server(("127.0.0.1", 0)) for _ in NAMES]
    port = 0 if kind == "pipe" else ends[0].getsockname()[1]
    arguments = [(scenario, kind, virtual, rank, own, port) for rank, own in enumerate(ends)]
    if kind == "collective":  # a process has one process group
        with ends[0], ends[1], ends[2]:
            in_processes(play_rank, arguments)
    else:
        asyncio.run(together(asyncio.to_thread(play_rank, *each) for each in arguments))


def test_a_transport_stays_small() -> None:
    assert len(Path(toy_transport.__file__).read_text().splitlines()) < 80
    for transport in (LocalTransport, MeshTransport, CollectiveTransport):
        assert sum(callable(getattr(transport, name)) for name in dir(transport) if name[0] != "_") <= 8
