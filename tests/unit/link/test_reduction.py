"""The all-reduce of large rows between processes, against NumPy."""

import asyncio
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch

from kuiper._base.memory import pieces
from kuiper._base.roles import OBSERVER, WORKER
from kuiper.attacks.adversary import Adversary
from kuiper.link.build import network_link
from kuiper.link.clock import WallClock
from kuiper.link.placement import Placement
from kuiper.link.reduction import reduce_channels
from kuiper.link.transport import wire
from kuiper.link.transport.attendance import Attendance
from kuiper.link.transport.inbox import Inbox
from kuiper.link.transport.network import NetworkTransport

WIDTH = 301


class Streams(NetworkTransport):
    """As over TCP, frames to one peer arrive in order, and are read from the sender's memory only then."""

    def __init__(self, rank, inboxes):
        super().__init__(inboxes[rank], torch.device("cpu"))
        self.inboxes, self.streams, self.values = inboxes, defaultdict(lambda: ThreadPoolExecutor(1)), 0

    def post(self, rank, content, keep):
        self.values += content.rows.nbytes / 4
        self.streams[rank].submit(self.deliver, self.inboxes[rank], content)

    def deliver(self, inbox, content):
        header = wire.unpack(wire.encode(*content)[: wire.HEADER_BYTES])
        [view] = inbox.buffers(self.rank, header, content.nodes, content.columns)
        view[:] = wire.byte_view(content.rows)
        inbox.arrived(self.rank, header, content.nodes, content.columns)

    async def close(self, failed=False):
        self.inbox.shut()


def reduced(blocks, rows, dtype, finite):
    """Reduce rows (steps, n, d) from step 5 on. Return the means (P, steps, d), and the rows sent per process and step."""
    placement = Placement((np.array([rows.shape[1]]), *map(np.array, blocks)), (OBSERVER, *[WORKER] * len(blocks)))
    names, channels = [str(rank) for rank in range(len(blocks) + 1)], reduce_channels(WIDTH, len(blocks), dtype, rows.shape[1])
    inboxes = [Inbox(rank, Attendance(placement, names), channels) for rank in range(len(names))]
    transports = [Streams(rank, inboxes) for rank in range(1, len(names))]

    async def run(transport):
        link, buffer = network_link(transport, Adversary(np.empty(0, np.int64)), WallClock()), rows[0, transport.nodes]
        means = [await link.reduce(step, link.nodes, buffer.copy_(each[link.nodes]), dtype, finite) for step, each in enumerate(rows, 5)]
        return torch.stack(means)

    async def run_all():
        try:
            return await asyncio.wait_for(asyncio.gather(*map(run, transports)), 60)
        finally:
            for transport in transports:
                await transport.close()

    means = torch.stack(asyncio.run(run_all()))
    return means, np.mean([transport.values for transport in transports]) / WIDTH / len(rows)


PLACEMENTS = {
    "two nodes": ([[1], [0]], 2 * 1 / 2),
    "one node each": ([[0], [1], [2]], 2 * 2 / 3),
    "two nodes each": ([[0, 1], [2, 3]], 3 * 1 / 2),
    "many nodes": ([range(6), range(6, 11), range(11, 16), range(16, 21)], 3 * 3 / 4),
    "many nodes in two": ([range(4), range(4, 8)], 3 * 1 / 2),
    "interleaved": ([[1, 2, 5], [0, 3, 4]], 4 * 1 / 2),
}


@pytest.mark.parametrize(("dtype", "finite"), [(torch.float32, False), (torch.float32, True), (torch.bfloat16, False), (torch.bfloat16, True)])
@pytest.mark.parametrize("name", PLACEMENTS)
def test_every_process_gets_the_float64_mean_in_node_order(name, dtype, finite, monkeypatch):
    monkeypatch.setattr(pieces, "LARGE", 16)
    blocks, sent = PLACEMENTS[name]
    rng, nodes = np.random.default_rng(0), sum(map(len, blocks))
    values = rng.normal(size=(3, nodes, WIDTH)) * 10.0 ** rng.integers(-12, 12, (3, nodes, WIDTH))
    if nodes > 2:
        values[:, 0] = -values[:, -1]  # with cancellation, the order of the sum shows in float32
    rows = torch.from_numpy(values).float()
    if finite:
        rows[:, 1, 7] = torch.inf
    counted = np.delete(rows.to(dtype).double().numpy(), [1] if finite else [], axis=1)
    expected = torch.from_numpy(counted.cumsum(1)[:, -1] / counted.shape[1]).float()
    means, traffic = reduced(blocks, rows, dtype, finite)
    assert all(torch.equal(mean, expected) for mean in means)
    if name == "two nodes" and dtype is torch.bfloat16:
        assert traffic == pytest.approx(1 / 2, rel=0.07)
    if dtype is torch.float32:
        assert traffic == pytest.approx(sent, rel=0.07)  # the last parts are padded
