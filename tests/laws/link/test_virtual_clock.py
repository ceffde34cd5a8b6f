"""The virtual clock: what counts is known before it is computed, and nothing else is computed."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

import numpy as np
import pytest
import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper.attacks.adversary import Adversary
from kuiper.devices.availability import Availability
from kuiper.devices.profiles import Profiles
from kuiper.errors import QuorumLost
from kuiper.link import EDGE, SHARED, STEP, Channel, Link
from kuiper.link.build import local_links
from kuiper.link.clock import VirtualClock, WallClock
from kuiper.link.schedule import tasks
from kuiper.link.transport.wire import frame_bytes
from kuiper.topology import Exchange
from tests.support.work import executed_lines

GRADIENT = Channel("gradient", 2, 4, layout=EDGE, columns=("loss",), work=1000)
MODEL = Channel("model", 1, 4, SERVER, WORKER, SHARED, reply=GRADIENT)
PARAMETERS = Channel("parameters", 3, 250, WORKER, WORKER)


def devices(*ms: float, kbit: float = np.inf, latency: float = 0.0) -> Profiles:
    """3 s of compute a step for every ms, since a row is worth 1000 samples."""
    ones = np.ones(len(ms))
    return Profiles(np.array(ms), kbit * ones, latency * ones, np.inf)


@dataclass
class Played:
    """What the hub gathered step by step, when, and what the nodes were asked to compute."""

    counted: list[list[int]] = field(default_factory=list)
    late: list[int] = field(default_factory=list)
    missing: list[list[int]] = field(default_factory=list)
    seconds: list[list[float]] = field(default_factory=list)
    ends: list[float] = field(default_factory=list)
    computed: list[list[int]] = field(default_factory=list)
    clock_while_computing: list[float] = field(default_factory=list)


def play(
    profiles: Profiles, steps: int = 1, byzantine: tuple[int, ...] = (), wall: bool = False, **gather: float
) -> Played:
    """A hub that asks every node at every step, and nodes that answer."""
    n = len(profiles.latency)
    clock = WallClock() if wall else VirtualClock(profiles)
    hub, block = local_links(n, Adversary(np.array(byzantine, np.int64), timing="first"), clock)
    played = Played()

    async def serve() -> None:
        for step in range(1, steps + 1):
            star = Exchange.complete(hub.nodes, np.arange(n))
            await hub.send(MODEL, step, hub.nodes, torch.zeros(1, 4), along=star)
            gathered = (await hub.gather(GRADIENT, step, star.back, **gather)).of(n)
            played.counted.append(gathered.nodes.tolist())
            played.late.append(gathered.late)
            played.missing.append(gathered.missing.tolist())
            played.seconds.append(gathered.seconds.tolist())
            played.ends.append(hub.now())
        await hub.close()

    async def work() -> None:
        async for request in block.requests(MODEL, 1):
            played.computed.append(request.nodes.tolist())
            played.clock_while_computing.append(block.now())
            rows = torch.zeros(len(request.nodes), 4)
            losses = {"loss": np.zeros(len(request.nodes))}
            await block.send(GRADIENT, request.step, request.nodes, rows, request.back, losses)

    async def both() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(serve())
            group.create_task(work())

    try:
        asyncio.run(both())
    except BaseExceptionGroup as failed:
        raise failed.exceptions[0] from None
    return played


@pytest.mark.quick
def test_a_round_lasts_as_long_as_the_last_that_counts() -> None:
    played = play(devices(5, 1, 4, 2, 3), steps=3, quorum=3)
    assert played.counted == [[1, 3, 4]] * 3  # the fastest, in node order
    assert played.late == [2, 2, 2] and played.missing == [[0, 2]] * 3
    assert played.seconds == [pytest.approx([3, 6, 9])] * 3  # of each row, since the step began
    assert played.ends == pytest.approx([9, 18, 27])


def test_what_will_not_count_is_never_computed() -> None:
    played = play(devices(5, 1, 4, 2, 3), steps=2, quorum=2)
    assert played.computed == played.counted == [[1, 3]] * 2
    assert played.clock_while_computing == played.ends  # the arrivals were known before


def test_a_full_quorum_waits_for_the_slowest() -> None:
    played = play(devices(5, 1, 4))
    assert (played.counted, played.late, played.ends) == ([[0, 1, 2]], [0], pytest.approx([15]))


@pytest.mark.parametrize("server", [np.inf, 10.0], ids=["free", "shared-port"])
@pytest.mark.parametrize("wall", [False, True], ids=["virtual", "wall"])
def test_ties_are_drawn_anew_each_step(wall: bool, server: float) -> None:
    """Every one of 8 equal nodes counts in about half of 100 steps, where 4 rows are enough."""
    profiles = replace(devices(*[1] * 8, kbit=1000), server_kbit_per_s=server)
    played = play(profiles, steps=100, quorum=4, wall=wall)
    often = np.bincount(np.concatenate(played.counted), minlength=8)
    assert often.sum() == 400 and often.min() >= 30, often
    assert played.counted == play(profiles, steps=100, quorum=4, wall=wall).counted
    assert 0 not in np.concatenate(play(devices(2, 1, 1, 1, 1), steps=9, quorum=3).counted)  # slower: no tie


@pytest.mark.parametrize("wall", [False, True], ids=["virtual", "wall"])
def test_byzantine_rows_arrive_first_and_delay_nobody(wall: bool) -> None:
    played = play(devices(1, 2, 3, 100, 100), byzantine=(3, 4), quorum=3, wall=wall)
    assert played.counted[0][1:] == [3, 4]  # by the wall nobody is slower: which honest node counts is drawn
    if not wall:
        assert played.counted == [[0, 3, 4]] and played.ends == pytest.approx([3])


def test_a_deadline_ends_the_round_and_may_lose_the_quorum() -> None:
    made_do = play(devices(1, 2, 3, 100), deadline=7, minimum=2)
    assert (made_do.counted, made_do.late, made_do.ends) == ([[0, 1]], [2], pytest.approx([7]))
    in_time = play(devices(1, 2, 3, 100), deadline=7, quorum=2, minimum=2)
    assert in_time.ends == pytest.approx([6])  # all that were wanted came: no need to wait
    with pytest.raises(QuorumLost, match="2 rows of 4 by the deadline of 7 s, 3 are needed"):
        play(devices(1, 2, 3, 100), deadline=7, minimum=3)


def test_a_deadline_counts_from_the_beginning_of_its_step() -> None:
    played = play(devices(1, 2, 3, 100), steps=3, deadline=7, minimum=2)
    assert (played.counted, played.ends) == ([[0, 1]] * 3, pytest.approx([7, 14, 21]))


def away(*intervals: tuple[float, float], period: float = 1000) -> Availability:
    """One interval for each node."""
    begins, ends = np.array(intervals, float).T
    each = np.arange(len(intervals))
    return Availability.of(begins, ends, each, np.full(len(each), period), each)


async def star(profiles: Profiles, availability: Availability | None, serve: Callable[[Link], Awaitable[None]]) -> list:
    """Run a server's coroutine against nodes whose row is the model that they got; return what they computed."""
    n, computed = len(profiles.latency), []
    clock = VirtualClock(profiles, availability=availability)
    hub, block = local_links(n, Adversary(np.empty(0, np.int64)), clock)

    async def work() -> None:
        async for request in block.requests(MODEL, 1):
            computed.append((request.step, request.nodes.tolist()))
            rows = request.row.expand(len(request.nodes), 4)
            await block.send(GRADIENT, request.step, request.nodes, rows, request.back, {"loss": request.nodes * 1.0})

    async with asyncio.TaskGroup() as group:
        group.create_task(work())
        await serve(hub)
        await hub.close()
    return computed


async def ask(link: Link, step: int, nodes: list[int]) -> Exchange:
    edges = Exchange.complete(link.nodes, np.array(nodes, int))
    await link.send(MODEL, step, link.nodes, torch.full((1, 4), float(step)), along=edges)
    return edges.back


def test_who_goes_offline_does_not_finish() -> None:
    """Of nodes that need 3, 6, 9 and 12 s, node 1 leaves after 5 s; then only node 3 is there, and later nobody."""
    there = away((0, 100), (0, 5), (0, 100), (0, 20))

    async def serve(link: Link) -> None:
        async def gathered(step: int, nodes: list[int], quorum: int) -> tuple[list[int], list[int], float]:
            got = (await link.gather(GRADIENT, step, await ask(link, step, nodes), quorum)).of(4)
            return got.nodes.tolist(), got.missing.tolist(), link.now()

        assert await gathered(1, [0, 1, 2, 3], 2) == ([0, 2], [1, 3], 9)  # the second of those still there
        assert link.live(np.arange(4)).tolist() == [True, False, True, True]
        nodes, missing, now = await gathered(2, [3], 1)
        assert (nodes, missing) == ([], [3]) and now == pytest.approx(20)  # it would have taken until 21
        assert not link.live(np.array([3]))[0]
        assert (await link.wait_for(np.array([1, 3]), 2)).tolist() == [1, 3] and link.now() == 1000
        assert (await link.wait_for(np.array([0, 3]), 3)).tolist() == [0, 3] and link.now() == 1000  # never three
        await link.clock.wait_until(link.nodes, 1300.5)
        assert (await link.wait_for(np.array([0, 3]), 1)).tolist() == [0, 3] and link.now() == 2000

    assert asyncio.run(star(devices(1, 2, 3, 4), there, serve)) == [(1, [0, 2])]


def test_collect_takes_what_comes_first_of_whatever_step() -> None:
    """Nodes need 3, 6, 30 and 3 s; two work at once. What is not returned is not computed."""

    async def serve(link: Link) -> None:
        async def collected(count: int, **how: int) -> tuple[list[int], list[float], list[float], float]:
            got = await link.collect(GRADIENT, count, concurrency=2, **how)
            assert (
                got.rows[:, 0].tolist() == got.columns[STEP].tolist()
                and got.columns["loss"].tolist() == got.nodes.tolist()
            )
            return got.nodes.tolist(), got.columns[STEP].tolist(), got.seconds.tolist(), link.now()

        await ask(link, 1, [0, 2, 1, 3])
        assert await collected(2) == ([0, 1], [1, 1], [3, 6], 9)  # 1 began at 3 s
        assert link.in_flight.working.tolist() == [2]
        await ask(link, 2, [3, 0])  # 3 has not begun: from the newer model
        kept = link.in_flight.state
        link.in_flight.state = {name: each.clone() for name, each in kept.items()}  # as from a checkpoint
        assert await collected(3) == ([0, 2, 3], [2, 1, 2], [3, 30, 3], 30)
        await ask(link, 3, [2, 0])
        assert await collected(1) == ([0], [3], [3], 33)
        await ask(link, 9, [1])
        got = await link.collect(GRADIENT, 2, oldest=4)
        assert (got.nodes.tolist(), got.missing.tolist(), link.now()) == ([1], [2], 60)

    computed = asyncio.run(star(devices(1, 2, 10, 1), None, serve))
    assert computed == [(1, [0, 1]), (1, [2]), (2, [0, 3]), (3, [0]), (9, [1])]


def test_peers_wait_for_their_senders_only() -> None:
    """t_i <- max(t_i + compute_i, max over senders j of t_j + latency_j + transfer): max-plus."""
    rng = np.random.default_rng(1)
    n, ms, latency, kbit = 6, rng.uniform(1, 5, 6), rng.uniform(0, 2, 6), rng.uniform(1, 10, 6)
    clock = VirtualClock(Profiles(ms, kbit, latency, np.inf))
    _, block = local_links(n, Adversary(np.empty(0, np.int64)), clock)
    exchanges = [Exchange.of(np.arange(n), (np.arange(n) + hop) % n) for hop in (1, 2, 3)]
    exchanges += [Exchange.of(np.array([0, 1, 5]), np.array([4, 4, 1])), Exchange.of(*np.empty((2, 0), int))]
    expected = np.zeros(n)
    bits = 8 * frame_bytes(PARAMETERS, 1)

    def share(exchange: Exchange, to: int, by: int) -> float:
        """Both ends divide their bandwidth among this step's transfers."""
        return min(kbit[to] / (exchange.receivers == to).sum(), kbit[by] / (exchange.senders == by).sum())

    async def walk() -> None:
        nonlocal expected
        for step, exchange in enumerate(exchanges, 1):
            await block.send(PARAMETERS, step, block.nodes, torch.zeros(n, 250), along=exchange)
            block.charge(100)
            await block.gather(PARAMETERS, step, exchange, minimum=0)
            after = expected + 3 * 100 * ms / 1000
            for to, by in zip(exchange.receivers, exchange.senders, strict=True):
                transfer = bits / (1000 * share(exchange, to, by))
                after[to] = max(after[to], expected[by] + latency[by] + transfer)
            expected = after
            np.testing.assert_allclose(clock.times[:n], expected, rtol=1e-12)

    asyncio.run(walk())
    assert block.now() == clock.times.max()


def test_a_peer_waits_no_longer_than_the_deadline() -> None:
    """Node 0 hears node 1 in time and node 2, whose row takes 10 s, not."""
    clock = VirtualClock(Profiles(np.ones(3), np.full(3, np.inf), np.array([0.0, 1.0, 10.0]), np.inf))
    _, block = local_links(3, Adversary(np.empty(0, np.int64)), clock)
    exchange = Exchange.of(np.array([0, 0]), np.array([1, 2]))

    async def step() -> list[tuple[list[int], list[float]]]:
        rows = torch.arange(3.0)[:, None].expand(3, 250)
        await block.send(PARAMETERS, 1, block.nodes, rows, along=exchange)
        block.charge(500)
        heard = await block.gather(PARAMETERS, 1, exchange, deadline=2.0, minimum=0)
        return [(places.tolist(), rows[:, 0].tolist()) for places, _, rows in heard.edge_batches(block.nodes)]

    assert asyncio.run(step()) == [([0], [1.0])]
    np.testing.assert_allclose(clock.times[:3], [1.5 + 2, 1.5, 1.5])
    moved = block.traffic.take()
    assert (moved["rows"], moved["late"]) == (1, 1)


def test_all_reduce_is_a_ring_at_the_pace_of_the_slowest() -> None:
    n, width = 4, 1000
    clock = VirtualClock(devices(1, 2, 3, 4, kbit=50.0, latency=0.5))
    _, block = local_links(n, Adversary(np.empty(0, np.int64)), clock)
    block.charge(1000)
    asyncio.run(block.reduce(1, block.nodes, torch.zeros(n, width), torch.float32))
    hop = 0.5 + 8 * 4 * width / n / (1000 * 50.0)
    np.testing.assert_allclose(clock.times[:n], np.full(n, 12 + 2 * (n - 1) * hop))


def test_the_work_of_a_collect_does_not_grow_with_the_nodes_at_work() -> None:
    def work(nodes: int) -> int:
        counts = []

        async def serve(link: Link) -> None:
            await ask(link, 1, list(range(nodes)))
            await link.collect(GRADIENT, 2)
            with executed_lines(tasks) as lines:
                assert link.in_flight.free(np.arange(nodes), nodes).tolist() == [0, 1]
                assert (await link.collect(GRADIENT, 2)).nodes.tolist() == [2, 3]
            counts.append(len(lines))

        asyncio.run(star(devices(*range(1, nodes + 1)), None, serve))
        return counts[0]

    assert work(10) == work(100) > 0
