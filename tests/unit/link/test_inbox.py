"""Where arriving rows land, driven by threads as the mesh drives it."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from kuiper._base.roles import SERVER, WORKER
from kuiper.attacks.adversary import Adversary
from kuiper.errors import JobFailed, ProtocolError, QuorumLost
from kuiper.link import EDGE, SHARED, STEP, SUM, Channel, Gathered
from kuiper.link.build import network_link
from kuiper.link.clock import WallClock
from kuiper.link.placement import Placement
from kuiper.link.schedule import waiting
from kuiper.link.schedule.waiting import Quorum, first_to_arrive
from kuiper.link.transport.attendance import Attendance
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.mailbox import Mailbox, StepMailbox
from kuiper.link.transport.network import Content, NetworkTransport
from kuiper.link.transport.newest import NewestMailbox
from kuiper.link.transport.wire import Header
from kuiper.topology import Exchange
from tests.support.agents import until

WIDTH = 64
CHANNEL = Channel("gradient", 2, width=WIDTH, columns=("loss",))
NODES = np.arange(6)


class Parking(threading.Condition):
    """A condition that knows which threads wait on it and have not been notified."""

    def __init__(self) -> None:
        super().__init__()
        self.parked: set[int] = set()

    def wait(self, timeout: float | None = None) -> bool:
        self.parked.add(threading.get_ident())
        return super().wait(timeout)

    def notify_all(self) -> None:
        self.parked.clear()
        super().notify_all()


class Mesh:
    """Delivers frames from threads. A row of node i at step t is filled with 1000 t + i."""

    def __init__(self, channel: Channel = CHANNEL, kind: type[Mailbox] = StepMailbox) -> None:
        self.alive = np.ones(len(NODES), bool)
        self.mailbox = kind(channel)
        self.mailbox._changed = self.parking = Parking()
        self.thread_of: dict[Future[bool], list[int]] = {}
        self.live = lambda asked: self.alive[asked]
        self.ties = lambda nodes, step: nodes
        self.threads = ThreadPoolExecutor(12)

    def __enter__(self) -> Mesh:
        return self

    def __exit__(self, *_: object) -> None:
        self.mailbox.shut()  # lets go of every waiting thread, or the next line would hang
        self.threads.shutdown()

    def send(self, step: int, *nodes: int, before: Callable[[], object] | None = None) -> Future[bool]:
        """True once the frame has landed, False when it was not wanted; `before` runs while it arrives."""

        thread: list[int] = []

        def deliver() -> bool:
            thread.append(threading.get_ident())
            ids, channel = np.array(nodes), self.mailbox.channel
            header = Header(channel.number, 1, step, len(ids), 0, len(ids) * channel.row_bytes)
            views = self.mailbox.buffers(header, ids)
            if views is None:
                return False
            if before is not None:
                before()
            content = torch.from_numpy(1000.0 * step + ids).float()[:, None].repeat(1, channel.width)
            data, written = content.numpy().tobytes(), 0
            assert sum(view.nbytes for view in views) == len(data)
            for view in views:
                view[:] = data[written : written + view.nbytes]
                written += view.nbytes
            self.mailbox.arrived(header, ids, ids[:, None] / 10)
            return True

        future = self.threads.submit(deliver)
        self.thread_of[future] = thread
        return future

    def waits(self, future: Future[bool]) -> bool:
        """True once the mailbox blocks the thread of a frame, False once the frame is done."""
        until(lambda: future.done() or self.parking.parked.issuperset(self.thread_of[future] or [0]))
        return not future.done()

    def on_wait(self, action: Callable[[float], object]) -> None:
        """Call `action(end of the wait)` in another thread whenever a gather has gone to sleep."""
        wait = self.mailbox.signal.wait

        async def observed(end: float) -> None:
            asyncio.get_running_loop().call_soon(self.threads.submit, action, end)
            await wait(end)

        self.mailbox.signal.wait = observed

    def gather(self, step: int, quorum: int | None = None, deadline: float | None = None,
               minimum: int = 1) -> tuple[Gathered, np.ndarray]:
        return asyncio.run(self.gathered(step, Quorum(quorum, deadline, minimum)))

    async def gathered(self, step: int, quorum: Quorum) -> tuple[Gathered, np.ndarray]:
        nodes, late = await first_to_arrive(self.mailbox, step, quorum, self.live, self.ties)
        return self.mailbox.take(step, nodes), late


def check(gathered: Gathered, step: int, nodes: list[int]) -> None:
    assert gathered.nodes.tolist() == nodes
    expected = torch.tensor([1000.0 * step + node for node in nodes])[:, None].expand(-1, WIDTH)
    assert torch.equal(gathered.rows, expected)
    np.testing.assert_array_equal(gathered.columns["loss"], np.array(nodes) / 10)


@pytest.fixture
def mesh() -> Iterator[Mesh]:
    with Mesh() as mesh:
        mesh.mailbox.expect(lambda step: NODES)
        yield mesh


# -- what counts ---------------------------------------------------------------------------


def test_rows_come_in_node_order(mesh: Mesh) -> None:
    """Whatever the order of arrival, and whether or not the nodes of a frame are neighbours."""
    for frame in ((5,), (1, 2), (0, 3, 4)):
        assert mesh.send(1, *frame).result(60)
    gathered, missing = mesh.gather(1)
    check(gathered, 1, NODES.tolist())
    assert gathered.late == 0 and not len(missing)


def test_a_gather_wakes_when_the_last_row_lands(mesh: Mesh) -> None:
    hold = threading.Event()
    mesh.send(1, 0, 1, 2, 3, 4).result(60)
    last = mesh.send(1, 5, before=lambda: hold.wait(60))
    mesh.on_wait(lambda end: hold.set())
    gathered, _ = mesh.gather(1)
    assert hold.is_set() and last.result(60)
    check(gathered, 1, NODES.tolist())


def test_repeated_unexpected_and_late_frames_get_no_memory(mesh: Mesh) -> None:
    mesh.mailbox.expect(lambda step: NODES[::2])
    assert mesh.send(1, 0).result(60)
    assert not mesh.send(1, 0).result(60)  # repeated
    assert not mesh.send(1, 0, 2).result(60)  # in part
    assert not mesh.send(1, 1).result(60)  # not expected
    assert not mesh.send(1, 4, 5).result(60)  # in part; and beyond the last sender
    assert mesh.send(1, 2, 4).result(60)
    check(mesh.gather(1)[0], 1, [0, 2, 4])
    assert not mesh.send(1, 2).result(60)  # late


def test_a_quorum_takes_the_first_and_counts_the_late(mesh: Mesh) -> None:
    for node in (4, 1, 3):
        assert mesh.send(1, node).result(60)
    gathered, missing = mesh.gather(1, quorum=3, minimum=3)
    check(gathered, 1, [1, 3, 4])
    assert gathered.late == 3 and not len(missing)
    assert not mesh.send(1, 0).result(60)
    assert all(mesh.send(2, node).result(60) for node in NODES)
    check(mesh.gather(2)[0], 2, NODES.tolist())


def test_of_more_than_a_quorum_exactly_the_first_count(mesh: Mesh) -> None:
    """All six are there before the gather looks. Of the frame that the quorum ends in, a draw takes some."""
    for frame in ((5,), (1, 2, 4), (0, 3)):
        assert mesh.send(1, *frame).result(60)
    gathered, missing = mesh.gather(1, quorum=3)
    check(gathered, 1, [1, 2, 5])
    assert gathered.late == 3 and not len(missing)
    mesh.ties = lambda nodes, step: -nodes
    for node in (3, 0, 5, 4, 2):
        assert mesh.send(2, node).result(60)
    check(mesh.gather(2, quorum=2, minimum=2)[0], 2, [0, 3])
    assert mesh.send(3, 1, 2, 4).result(60)
    check(mesh.gather(3, quorum=2)[0], 3, [2, 4])


def test_all_rows_that_are_due_count_whoever_has_died(mesh: Mesh) -> None:
    """As when more processes are lost than may be, just after their last row."""
    def nobody(nodes: np.ndarray) -> np.ndarray:
        raise QuorumLost("2 worker processes are gone", "")

    mesh.live = nobody
    assert mesh.send(1, *NODES).result(60)
    check(mesh.gather(1)[0], 1, NODES.tolist())
    assert mesh.send(2, 0, 1, 2).result(60)
    check(mesh.gather(2, quorum=3)[0], 2, [0, 1, 2])
    assert mesh.send(3, 0, 1).result(60)
    with pytest.raises(QuorumLost):
        mesh.gather(3, quorum=3)

    def alone(nodes: np.ndarray) -> np.ndarray:
        raise JobFailed("the server is gone", "")

    mesh.live = alone
    with pytest.raises(JobFailed, match="the server"):  # nobody would hear of what is done without it
        mesh.gather(3, quorum=2)


def test_rows_of_this_process_are_copied_in(mesh: Mesh) -> None:
    mesh.mailbox.expect(lambda step: np.array([1, 2, 5]))
    own = torch.tensor([1000.0, 1001.0, 1002.0])[:, None].repeat(1, WIDTH)
    mesh.mailbox.put(1, np.arange(3), own, np.arange(3)[:, None] / 10)
    own.zero_()
    mesh.send(1, 5)
    check(mesh.gather(1)[0], 1, [1, 2, 5])


def test_columns_alone_need_no_rows() -> None:
    with Mesh(Channel("report", 3, width=0, columns=("loss",))) as mesh:
        mesh.mailbox.expect(lambda step: NODES)
        assert mesh.send(1, 0, 2, 5).result(60) and mesh.send(1, 1, 3, 4).result(60)
        gathered, _ = mesh.gather(1)
    assert gathered.rows.shape == (6, 0)
    np.testing.assert_array_equal(gathered.columns["loss"], NODES / 10)


def test_sums_are_added_and_keep_the_columns_of_each_sender() -> None:
    """A sum that was cut off is not in the total, and is when it is sent again."""
    channel = Channel("update", 4, 2, layout=SUM, columns=("loss",))
    mesh = Mesh(channel)
    mailbox = mesh.mailbox
    mailbox.ask(7, NODES)

    def begin(*nodes: int) -> tuple[Header, np.ndarray, list[memoryview]]:
        header, ids = Header(4, 2, 7, len(nodes), 9, 0), np.array(nodes)
        views = mailbox.buffers(header, ids)
        assert views is not None
        return header, ids, views

    def send(value: float, *nodes: int) -> None:
        header, ids, [view] = begin(*nodes)
        view[:] = np.array([value, -value]).tobytes()
        mailbox.arrived(header, ids, ids[:, None] / 10)

    _, _, [view] = begin(1, 2)
    view[:8] = np.array([1e9]).tobytes()
    mailbox.forget(np.array([1, 2]))
    for value, nodes in ((4.0, (0, 4, 5)), (0.5, (3,)), (1e-12, (1, 2))):
        send(value, *nodes)
    gathered, _ = mesh.gather(7, quorum=6)
    assert gathered.rows.tolist() == [[4.5 + 1e-12, -4.5 - 1e-12]]
    np.testing.assert_array_equal(gathered.columns["loss"], NODES / 10)
    assert gathered.nodes.tolist() == NODES.tolist()


# -- who is missing ------------------------------------------------------------------------


def test_the_dead_are_not_waited_for(mesh: Mesh) -> None:
    mesh.send(1, 0, 1, 2, 3).result(60)

    def die() -> None:
        mesh.alive[4:] = False
        mesh.mailbox.signal.set()

    mesh.on_wait(lambda end: die())
    check(mesh.gather(1, minimum=4)[0], 1, [0, 1, 2, 3])
    mesh.send(2, 0, 1).result(60)  # what a node sent before it died counts
    mesh.send(2, 2, 3).result(60)
    mesh.alive[0] = False
    check(mesh.gather(2, quorum=5, minimum=4)[0], 2, [0, 1, 2, 3])


def test_a_row_counts_whose_sender_leaves_while_the_gather_looks(mesh: Mesh) -> None:
    def deliver_and_leave(nodes: np.ndarray) -> np.ndarray:
        mesh.send(1, 5).result(60)
        return nodes != 5

    mesh.send(1, 0, 1, 2, 3, 4).result(60)
    mesh.live = deliver_and_leave
    check(mesh.gather(1)[0], 1, NODES.tolist())


@pytest.mark.parametrize("quorum", [None, 6, 5])
def test_too_few_alive_lose_the_quorum_at_once(mesh: Mesh, quorum: int | None) -> None:
    mesh.send(1, 0, 1).result(60)

    def die() -> None:
        mesh.alive[4:] = False
        mesh.mailbox.signal.set()

    mesh.on_wait(lambda end: die())
    with pytest.raises(QuorumLost, match="gradient, step 1: 4 of 6 senders are alive, 5 are needed"):
        mesh.gather(1, quorum, minimum=5)


@pytest.mark.parametrize("asked", [0, 6])
def test_no_larger_f_is_advised_when_all_workers_are_lost(mesh: Mesh, asked: int) -> None:
    mesh.mailbox.ask(1, NODES[:asked])
    mesh.alive[:] = False
    with pytest.raises(QuorumLost, match="all workers") as raised:
        mesh.gather(1)
    assert "`f`" not in raised.value.remedy and "resume" in raised.value.remedy and "recover" in raised.value.remedy


def test_fewer_senders_than_the_minimum_lose_the_quorum(mesh: Mesh) -> None:
    """More silent nodes than were declared."""
    mesh.mailbox.ask(1, NODES[:3])
    with pytest.raises(QuorumLost, match="3 of 3 senders are alive, 4 are needed"):
        mesh.gather(1, minimum=4)


def test_a_deadline_makes_do_with_what_came(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    mesh.send(1, 1, 3).result(60)
    now = 100.0

    async def sleep(end: float) -> None:
        nonlocal now
        now = end

    with monkeypatch.context() as patch:
        patch.setattr(waiting, "time", SimpleNamespace(monotonic=lambda: now))
        patch.setattr(mesh.mailbox.signal, "wait", sleep)
        gathered, missing = mesh.gather(1, deadline=7, minimum=2)
    assert now == 107
    check(gathered, 1, [1, 3])
    assert missing.tolist() == [0, 2, 4, 5] and gathered.late == 4
    mesh.send(2, 1, 3).result(60)
    with pytest.raises(QuorumLost, match=r"2 rows after the deadline of 0.1 s, 3 are needed.*\[0, 2, 4, 5\]"):
        mesh.gather(2, deadline=0.1, minimum=3)


# -- who is early --------------------------------------------------------------------------


def test_a_peer_that_is_ahead_is_held_back(mesh: Mesh) -> None:
    assert mesh.send(2, *NODES).result(60)  # one step ahead is taken
    far_ahead = mesh.send(3, *NODES)
    assert mesh.waits(far_ahead)
    mesh.send(1, *NODES)
    check(mesh.gather(1)[0], 1, NODES.tolist())
    assert far_ahead.result(60)
    check(mesh.gather(2)[0], 2, NODES.tolist())
    check(mesh.gather(3)[0], 3, NODES.tolist())
    skipping = mesh.send(20, *NODES)  # a channel that is gathered now and then
    assert mesh.waits(skipping)
    check(mesh.gather(20)[0], 20, NODES.tolist())


def test_a_hub_takes_only_what_it_asked_for(mesh: Mesh) -> None:
    mesh.mailbox.expect(None)
    honest, liar = mesh.send(1, 0, 1), mesh.send(2, 5)
    assert mesh.waits(honest) and mesh.waits(liar)
    mesh.mailbox.ask(1, NODES[:2])
    with pytest.raises(ProtocolError, match="a row for step 2, asked for step 1"):
        liar.result(60)  # it must not have made a slot for the wrong senders
    assert honest.result(60)
    gathered = mesh.gather(1)[0]
    check(gathered, 1, [0, 1])
    assert gathered.seconds.shape == (2,) and (gathered.seconds > 0).all()
    with pytest.raises(ProtocolError, match="a row for step 7"):
        mesh.send(7, 1).result(60)
    mesh.mailbox.ask(2, NODES[4:])
    assert mesh.send(2, 4, 5).result(60)
    check(mesh.gather(2)[0], 2, [4, 5])


def test_the_newest_row_of_a_sender_counts_for_the_steps_before() -> None:
    """However far ahead it is, it holds back nothing, and what was received stays when its sender has left."""
    with Mesh(kind=NewestMailbox) as mesh:
        mesh.mailbox.expect(lambda step: NODES[:4])
        assert mesh.send(1, 0, 1).result(60) and mesh.send(1, 2, 3).result(60)
        check(mesh.gather(1)[0], 1, [0, 1, 2, 3])
        for step in (2, 3, 500):
            assert mesh.send(step, 0, 1).result(60)
        assert mesh.send(1, 3).result(60) is False  # late
        hold, placed = threading.Event(), threading.Event()
        newer = mesh.send(501, 1, before=lambda: placed.set() or hold.wait(60))
        assert placed.wait(60) and mesh.send(2, 2, 3).result(60)
        mesh.alive[:2] = False
        for step in (2, 499):  # the second has rows of two senders only
            gathered, _ = mesh.gather(step, quorum=3 if step == 2 else 2, minimum=2)
            counted = [0, 1, 2] if step == 2 else [0, 1]
            assert gathered.nodes.tolist() == counted and gathered.rows[:, 0].tolist()[:2] == [500_000, 500_001]
            assert gathered.columns["step"].tolist() == [500, 500, 2][: len(counted)] and gathered.late == 4 - len(counted)
        hold.set()
        assert newer.result(60)
        assert mesh.gather(500, quorum=2)[0].columns["step"].tolist() == [500, 501]
        mesh.alive[3] = False
        with pytest.raises(QuorumLost, match="2 of 4 senders are alive, 3 are needed"):
            mesh.gather(501, minimum=3)


def test_shutting_lets_go_of_waiting_threads(mesh: Mesh) -> None:
    early = mesh.send(9, 0)
    assert mesh.waits(early)
    mesh.mailbox.shut()
    assert not early.result(60)


# -- memory --------------------------------------------------------------------------------


@pytest.mark.parametrize("between", [3, 4])
def test_a_row_that_is_arriving_when_its_step_closes_harms_nobody(mesh: Mesh, between: int) -> None:
    """Its memory is neither handed to the rule nor used again while it is being written to."""
    placed, hold = threading.Event(), threading.Event()
    slow = mesh.send(1, 5, before=lambda: placed.set() or hold.wait(60))
    mesh.send(1, 0, 1, 2, 3, 4).result(60)
    assert placed.wait(60)
    first, _ = mesh.gather(1, quorum=5)
    rounds = []
    for step in range(2, 2 + between):
        mesh.send(step, 0, 1, 2, 3, 4).result(60)
        rounds.append((step, mesh.gather(step, quorum=5)[0]))
    full = (2 + between, 3 + between)
    for step in full:
        mesh.send(step, *NODES).result(60)
    hold.set()
    assert slow.result(60)
    check(first, 1, [0, 1, 2, 3, 4])
    for step, gathered in rounds:
        check(gathered, step, [0, 1, 2, 3, 4])
    for step in full:
        check(mesh.gather(step)[0], step, NODES.tolist())


@pytest.mark.parametrize("varying", [False, True], ids=["same-senders", "varying-senders"])
def test_memory_is_used_again_but_never_under_the_rule(mesh: Mesh, varying: bool) -> None:
    """Senders run ahead as far as they can; rows stay as they are until the next gather returns."""
    steps = 150

    def senders(step: int) -> np.ndarray:
        return NODES[: 2 + step // 10 % 5] if varying else NODES

    mesh.mailbox.expect(senders)

    def stream(*block: int) -> None:
        for step in range(1, steps + 1):
            if set(block) <= set(senders(step)):
                assert mesh.send(step, *block).result(60)

    async def collect() -> set[int]:
        places = set()
        for step in range(1, steps + 1):
            gathered, _ = await mesh.gathered(step, Quorum())
            check(gathered, step, senders(step).tolist())
            if step % 3 == 0:
                await asyncio.sleep(0.002)  # others write to the steps ahead meanwhile
                check(gathered, step, senders(step).tolist())
            places.add(gathered.rows.data_ptr())
        return places

    streams = [threading.Thread(target=stream, args=block) for block in ((0, 1), (2,), (3,), (4,), (5,))]
    for thread in streams:
        thread.start()
    places = asyncio.run(asyncio.wait_for(collect(), 300))
    for thread in streams:
        thread.join(60)
    if not varying:
        assert len(places) <= 5  # two ahead, one in use, two spare


# -- answers of any step -------------------------------------------------------------------


def test_answers_are_collected_in_the_order_in_which_they_come() -> None:
    """An older one after a newer one too, unless it is too old by now; a lost node costs its own."""
    update, begun = replace(CHANNEL, layout=EDGE, collected=True), list[int]()
    model = Channel("model", 1, 1, SERVER, WORKER, SHARED, reply=update, asynchronous=True)
    placement = Placement((np.array([6]), *NODES[:, None]), (SERVER, *[WORKER] * 6))
    inbox = Inbox(0, Attendance(placement, "0123456"), (model, update))

    class Workers(NetworkTransport):
        def post(self, rank: int, content: Content, keep: int | None) -> None:
            begun.append(rank - 1)
            if rank - 1 in (1, 4):  # these answer at once
                mesh.send(content.step, rank - 1)

        async def close(self, failed: bool = False) -> None:
            inbox.shut()

    link = network_link(Workers(inbox, torch.device("cpu")), Adversary(NODES[:0]), WallClock())

    def ask(step: int, nodes: np.ndarray) -> None:
        asyncio.run(link.send(model, step, link.nodes, torch.zeros(1, 1), Exchange(nodes, np.full(len(nodes), 6))))

    def collect(count: int, oldest: int = 0) -> Gathered:
        return asyncio.run(link.collect(update, count, 3, oldest))

    with Mesh() as mesh:
        mesh.mailbox = inbox.mailbox(update, 6)
        with pytest.raises(ProtocolError, match="a row for step 1, asked for step 0"):
            mesh.send(1, 0).result(60)
        ask(1, np.array([3, 1, 0, 2, 4]))
        first = collect(1)
        assert begun == [0, 1, 3]  # as many as work at once, the first of the request
        check(first, 1, [1])
        assert link.in_flight.working.tolist() == [0, 3] and not mesh.send(1, 2).result(60)  # it has not begun
        ask(2, np.array([4]))
        check(collect(1), 2, [4])
        assert mesh.send(1, 3).result(60) and not mesh.send(2, 0).result(60)  # it works on an answer of step 1
        ask(3, np.array([5, 1]))
        older = collect(2)
        assert older.nodes.tolist() == [1, 3] and older.columns[STEP].tolist() == [3, 1]
        assert older.rows[:, 0].tolist() == [3001, 1003]
        inbox.gone(6, "was killed")
        ask(4, np.array([4]))
        last = collect(3, oldest=2)
        assert last.nodes.tolist() == [4] and last.missing.tolist() == [0, 5]
        with pytest.raises(QuorumLost, match="step 4: no node works on an answer"):
            collect(1)
