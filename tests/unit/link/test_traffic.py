"""Bytes, rows and late rows of links between processes, counted by hand; what a simulation counts is in tests/laws."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait

import numpy as np
import pytest
import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper.attacks.adversary import Adversary
from kuiper.devices.profiles import uniform
from kuiper.link import EDGE, SHARED, Channel, Gathered, Link
from kuiper.link.build import local_links, network_link
from kuiper.link.clock import VirtualClock, WallClock
from kuiper.link.placement import Placement
from kuiper.link.reduction import reduce_channels
from kuiper.link.transport.attendance import Attendance
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.network import Content, NetworkTransport
from kuiper.link.transport.wire import Header
from kuiper.topology import Exchange

HEAD, ID, COLUMN, VALUE = 32, 4, 8, 4  # bytes of a frame: header, a node's id, a column, a float32
GRADIENT = Channel("gradient", 2, 6, layout=EDGE, columns=("loss",), work=1.0)
MODEL = Channel("model", 1, 6, SERVER, WORKER, SHARED, reply=GRADIENT)
PARAMETERS = Channel("parameters", 3, 6, WORKER, WORKER)
REPORT = Channel("report", 100, 0, columns=("loss",), charged=False)
PLACEMENT = Placement((np.array([4]), np.array([0, 1]), np.array([2, 3])), (SERVER, WORKER, WORKER))
STAR = Exchange.complete(np.array([4]), np.arange(4))


class Wires(NetworkTransport):
    """What one link posts arrives at another, in a thread of the receiver's."""

    def __init__(self, inbox: Inbox, inboxes: list[Inbox], pool: ThreadPoolExecutor, posted: list[Future]) -> None:
        super().__init__(inbox, torch.device("cpu"))
        self.inboxes, self.pool, self.posted = inboxes, pool, posted

    def post(self, rank: int, content: Content, keep: int | None) -> None:
        self.posted.append(self.pool.submit(self.deliver, rank, content._replace(rows=content.rows.clone())))

    def deliver(self, rank: int, content: Content) -> None:
        channel, step, nodes, rows, columns, other = content
        header = Header(channel.number, 1, step, len(nodes), other, 0)
        data, at = rows.numpy().tobytes(), 0
        if (views := self.inboxes[rank].buffers(self.rank, header, nodes, columns)) is None:
            return
        for view in views:
            view.cast("B")[:] = data[at : at + view.nbytes]
            at += view.nbytes
        self.inboxes[rank].arrived(self.rank, header, nodes, columns)

    async def close(self, failed: bool = False) -> None:
        self.inbox.shut()


@pytest.fixture
def links(request: pytest.FixtureRequest) -> Iterator[list[Link]]:
    """Three processes on the wall clock, and a second server on the virtual one. The parameter is a reduce's width."""
    channels = (MODEL, GRADIENT, PARAMETERS, REPORT, *reduce_channels(getattr(request, "param", 6), 2, torch.float32))
    inboxes = [Inbox(rank, Attendance(PLACEMENT, ("ps", "worker_1", "worker_2")), channels) for rank in (0, 1, 2, 0)]
    clocks, posted = [WallClock()] * 3 + [VirtualClock(uniform(4, 1))], []
    with ThreadPoolExecutor(8) as pool:
        made = [network_link(Wires(inbox, inboxes, pool, posted), Adversary(np.empty(0, np.int64)), clock)
                for inbox, clock in zip(inboxes, clocks, strict=True)]
        yield made
        for link in made:
            asyncio.run(link.close())


def moved(link: Link) -> tuple[int, int, int, int]:
    taken = link.traffic.take()
    return taken["bytes_in"], taken["bytes_out"], taken["rows"], taken["late"]


async def work(link: Link, only: list[int] | None = None) -> None:
    """Send gradients for the next model: of the nodes that are asked, or of these only."""
    async for request in link.requests(MODEL, 10):
        nodes = request.nodes.tolist() if only is None else only
        losses = {"loss": np.zeros(len(nodes))}
        await link.send(GRADIENT, request.step, np.array(nodes), torch.ones(len(nodes), 6), STAR.back, losses)
        await link.send(REPORT, request.step, np.array(nodes), torch.ones(len(nodes), 0), STAR.back, losses)
        return


@pytest.mark.parametrize("late", [False, True])
def test_a_server_and_its_workers(links: list[Link], late: bool) -> None:
    """A model goes once to a process, with its nodes' ids; a late node is counted, its row when it comes; reports are
    free.
    """
    hub, first, second, _ = links
    sent = [2] if late else [2, 3]

    async def step() -> None:
        await hub.send(MODEL, 1, hub.nodes, torch.zeros(1, 6), along=STAR)
        gathered = hub.gather(GRADIENT, 1, STAR.back, 3 if late else None)
        _, _, there = await asyncio.gather(work(first, [0, 1]), work(second, sent), gathered)
        assert there.of(4).nodes.tolist() == [0, 1, *sent]

    asyncio.run(step())
    model = HEAD + 2 * ID + 6 * VALUE
    rows = [HEAD + count * (ID + COLUMN + 6 * VALUE) for count in (2, len(sent))]
    assert moved(hub) == (sum(rows), 2 * model, 2 + len(sent), int(late))
    assert moved(first) == (model, rows[0], 0, 0)
    assert moved(second) == (model, rows[1], 0, 0)
    if late:
        asyncio.run(second.send(GRADIENT, 1, np.array([3]), torch.ones(1, 6), STAR.back, {"loss": np.zeros(1)}))
        wait(second.transport.posted[-1:])
        assert moved(hub) == (*moved(second)[1::-1], 0, 0) == (HEAD + ID + COLUMN + 6 * VALUE, 0, 0, 0)


def test_a_quorum_is_exact_however_many_have_arrived(links: list[Link]) -> None:
    """All four rows are there before the hub looks: the first process's two count, and one of the second's."""
    hub, first, second, _ = links

    async def step() -> Gathered:
        await hub.send(MODEL, 1, hub.nodes, torch.zeros(1, 6), along=STAR)
        hub.expect(REPORT, lambda step: STAR.back)  # those that wait to be taken would never be there
        for process in (first, second):
            await work(process)
            wait(process.transport.posted)
        return (await hub.gather(GRADIENT, 1, STAR.back, 3)).of(4)

    gathered = asyncio.run(step())
    assert gathered.nodes[:2].tolist() == [0, 1] and len(gathered.nodes) == len(gathered.rows) == 3
    assert moved(hub)[2:] == (3, 1)


@pytest.mark.parametrize("gone", [False, True])
def test_peers_along_an_exchange(links: list[Link], gone: bool) -> None:
    """0 hears 1, 2 and 3, and 1 hears 3: four edges for one process, of which two rows come over the wire."""
    _, first, second, _ = links
    exchange = Exchange.of(np.array([0, 0, 0, 1]), np.array([1, 2, 3, 3]))
    sent = [2] if gone else [2, 3]

    async def step() -> None:
        for process in (first, second):
            process.expect(PARAMETERS, lambda step: exchange)
        await first.send(PARAMETERS, 1, first.nodes, torch.zeros(2, 6), along=exchange)
        await second.send(PARAMETERS, 1, np.array(sent), torch.zeros(len(sent), 6), along=exchange)
        wait(first.transport.posted)
        await first.gather(PARAMETERS, 1, exchange, deadline=0.01 if gone else None, minimum=0)

    asyncio.run(step())
    row = HEAD + len(sent) * (ID + 6 * VALUE)
    assert moved(first) == (row, 0, 2 if gone else 4, 2 if gone else 0)
    assert moved(second)[:2] == (0, row)


def test_a_reduce_counts_a_row_for_each_node(links: list[Link]) -> None:
    """Each process sends half of its rows' columns, and half of the mean."""
    _, first, second, _ = links

    async def step() -> None:
        rows = torch.arange(12.0).reshape(2, 6)
        means = await asyncio.gather(first.reduce(1, first.nodes, rows, torch.float32),
                                     second.reduce(1, second.nodes, rows + 2, torch.float32))
        assert all(torch.equal(mean, torch.arange(4.0, 10)) for mean in means)

    asyncio.run(step())
    half = HEAD + 2 * (ID + 3 * VALUE) + HEAD + ID + 3 * VALUE
    assert moved(first) == moved(second) == (half, half, 2, 0)


@pytest.mark.parametrize("links", [7], indirect=True)
@pytest.mark.parametrize("bad", [[], [1], [0, 3], [0, 1, 2, 3]], ids=str)
def test_a_reduce_between_processes_leaves_out_what_a_simulation_does(links: list[Link], bad: list[int]) -> None:
    """Rows of seven columns in two parts, the second padded; one value of a bad row is not finite."""
    _, first, second, _ = links
    rows = torch.arange(28.0).reshape(4, 7) ** 1.5
    rows[bad, 2] = torch.inf

    async def step() -> list[torch.Tensor]:
        return await asyncio.gather(*(link.reduce(1, link.nodes, rows[link.nodes], torch.float32, finite=True)
                                      for link in (first, second)))

    _, block = local_links(4, Adversary(np.empty(0, np.int64)), WallClock())
    expected = asyncio.run(block.reduce(1, block.nodes, rows, torch.float32, finite=True))
    by_hand = rows[[node for node in range(4) if node not in bad]].mean(0)
    torch.testing.assert_close(expected, by_hand, equal_nan=True)
    for mean in asyncio.run(step()):
        torch.testing.assert_close(mean, expected, rtol=0, atol=0, equal_nan=True)


def test_the_hub_of_a_virtual_clock_counts_as_a_simulation_does(links: list[Link]) -> None:
    """A frame a node, whatever processes they share; what is late has been sent all the same."""
    _, first, second, hub = links

    async def step() -> None:
        first.transport.inboxes[0] = hub.transport.inbox
        await hub.send(MODEL, 1, hub.nodes, torch.zeros(1, 6), along=STAR)
        await asyncio.gather(work(first), work(second), hub.gather(GRADIENT, 1, STAR.back, 3))

    asyncio.run(step())
    assert moved(hub) == (4 * (HEAD + ID + COLUMN + 6 * VALUE), 4 * (HEAD + ID + 6 * VALUE), 3, 1)


def test_rows_that_were_sent_are_decoded_only_for_who_asks(
    links: list[Link], monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded: list[torch.Tensor] = []
    monkeypatch.setattr(Channel, "decoded", lambda channel, rows, *_: decoded.append(rows) or rows)
    losses = {"loss": np.zeros(1)}
    as_received = asyncio.run(links[1].send(GRADIENT, 1, np.array([0]), torch.ones(1, 6), STAR.back, losses))
    assert not decoded
    assert as_received().tolist() == [[1.0] * 6] and len(decoded) == 1
