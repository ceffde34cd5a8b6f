"""The collective transport: torch.distributed moves the rows, and the mesh announces them.

It is for synchronous algorithms that wait for every row, between processes that trust each other: rows
are neither encrypted nor authenticated. A frame of the mesh announces each block of rows, with its step,
nodes and columns but without a row, so a collective begins only when all processes are ready for it.
The mesh stays open and reports at once which process is gone. That ends the job: a process group cannot
be repaired.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any

import numpy as np
import torch
import torch.distributed as dist

from kuiper._base.roles import SERVER, WORKER
from kuiper.errors import Cause, KuiperError, QuorumLost
from kuiper.link.channel import SHARED, Channel
from kuiper.link.gathered import Gathered, Request
from kuiper.link.transport import rendezvous
from kuiper.link.transport.attendance import LEFT, SEE_LOGS
from kuiper.link.transport.base import ANY, Message, Select
from kuiper.link.transport.buckets import BucketedMean
from kuiper.link.transport.calls import Calls
from kuiper.link.transport.mesh.peers import Mesh
from kuiper.link.transport.mesh.transport import MeshTransport
from kuiper.topology import Exchange

RENDEZVOUS = Channel("rendezvous", 302, 1, None, None, layout=SHARED, dtype=torch.int64, charged=False)
"""Process 0 tells the others the port of torch.distributed's store."""
_STALLED = timedelta(minutes=10)
"""A transfer without progress for so long fails the job."""
_DRAIN_SECONDS = 5.0
"""How long rows that a process sent before its goodbye may take to arrive."""
_NEEDS_ALL = "`transport: collective` needs every process"


def announcements(channels: Sequence[Channel]) -> tuple[Channel, ...]:
    """Return the channels of the mesh beside the collectives: charged ones without their rows, the others whole."""
    return (*(_announcement(c) if c.charged else c for c in channels), RENDEZVOUS)


def _announcement(channel: Channel) -> Channel:
    return replace(channel, width=0, reply=None if channel.reply is None else _announcement(channel.reply))


class CollectiveTransport(MeshTransport):
    """Broadcast, gather and all-reduce by torch.distributed.

    A model that asks for answers is a broadcast. `receive` puts the block of each process straight into one
    matrix, with the same bits as over the mesh. `all_reduce` sums a block in float64, and the blocks in the dtype that
    travels and in the order of the backend: equal to the mesh up to rounding, with the same bits at every process. The
    channels of the observer of a peer-to-peer job stay on the mesh.

    Args:
        mesh: carries the channels of `announcements`. A process that only observes is not in the group.
    """

    def __init__(self, mesh: Mesh, device: torch.device) -> None:
        super().__init__(mesh, device)
        self._members = self.attendance.placement.ranks(SERVER, WORKER)
        self._backend = "gloo"  # until `start`
        self._memory = torch.device("cpu")
        self._calls = Calls(device)
        self._store: dist.TCPStore
        self._rows: torch.Tensor | None = None
        self.inbox.on_gone = self._gone
        self.attendance.fatal = lambda: self._calls.error

    def _gone(self, rank: int, reason: str) -> None:
        error = QuorumLost(
            f"rank {rank} (nodes {self.attendance.blocks[rank].tolist()}) is gone: {reason}; {_NEEDS_ALL}",
            f"{SEE_LOGS}; `transport: mesh` survives losses",
        ).because(Cause.QUORUM_LOST, [self.attendance.names[rank]])
        if reason == LEFT:  # at the end of a job the others may still be receiving its last rows
            timer = threading.Timer(_DRAIN_SECONDS, self._calls.fail, (error,))
            timer.daemon = True
            timer.start()
        else:
            self._calls.fail(error)

    async def start(self) -> None:
        """Form the process group, at a store that process 0 opens.

        Raises:
            JobFailed: a process is gone, or the group cannot form.
        """
        first, *others = self.attendance.blocks
        along = Exchange.complete(first, np.sort(np.concatenate(others)))
        self.expect(RENDEZVOUS, lambda step: along)
        self._calls.start()
        await self._collect(partial(self._open_store, await self._receive_port() if self.rank else None))
        if self.rank == 0:
            await self.send(Message(RENDEZVOUS, 1, first, torch.tensor([[self._store.port]]), along))
        if self.rank in self._members:
            rank, size = self._members.index(self.rank), len(self._members)
            await self._collect(partial(self._choose_backend, rank, size))
            form = partial(dist.init_process_group, store=self._store, timeout=_STALLED, rank=rank, world_size=size)
            await self._collect(partial(form, self._backend))

    async def _receive_port(self) -> int:
        mailbox = self.inbox.mailbox(RENDEZVOUS, ANY)
        while True:
            mailbox.signal.clear()
            senders, frames = mailbox.arrivals(1)
            if frames.all():
                return int(mailbox.take(1, senders).rows)
            self.attendance.live(senders)  # raises if any process is lost
            await mailbox.signal.wait()

    def _open_store(self, port: int | None) -> None:
        """Connect to the store at a port of process 0, or be that store."""
        self._store = rendezvous.open_store(self.mesh.hosts, port)

    def _choose_backend(self, rank: int, size: int) -> None:
        self._backend = rendezvous.agree_on_backend(self._store, rank, size, self._device)
        if self._backend == "nccl":
            self._memory = self._device

    async def requests(self, channel: Channel, chunk_size: int) -> AsyncIterator[Request]:
        """Iterate over requests; the cohort is the whole block, whose rows travel together."""
        model = torch.empty(channel.width, dtype=channel.dtype, device=self._memory)
        async for request in super().requests(channel, len(self.nodes)):
            await self._collect(partial(dist.broadcast, model, 0))
            self.traffic.add(bytes_in=model.nbytes)
            yield replace(request, row=model.to(self._device, torch.float32))

    async def send(self, message: Message, ranks: Iterable[int] | None = None) -> None:
        if not message.channel.charged:
            return await super().send(message, ranks)
        rows = message.rows.to(self._memory).contiguous()
        await super().send(message._replace(rows=rows[:, :0]))
        if message.channel.reply is not None:
            self.traffic.add(bytes_out=rows.nbytes * (len(self._members) - 1))
            await self._collect(partial(dist.broadcast, rows[0], 0))
        else:  # not waited for, as on the mesh: the next call comes after it, and fails if it does
            self.traffic.add(bytes_out=rows.nbytes)
            self._calls.submit(partial(_transfer, [dist.P2POp(dist.isend, rows, 0)]))

    async def receive(self, channel: Channel, step: int, receiver: int, select: Select) -> Gathered:
        """Receive the rows of all workers, once they are announced. They are valid until the next call."""
        announced = await super().receive(channel, step, receiver, select)
        if not channel.charged:
            return announced
        count = len(self.attendance.workers)
        if len(announced.nodes) < count:
            where = f"{channel.name}, {channel.unit} {step}"
            raise QuorumLost(f"{where}: {len(announced.nodes)} of {count} rows; {_NEEDS_ALL}", SEE_LOGS)
        if self._rows is None:
            self._rows = torch.empty(count, channel.width, dtype=channel.dtype, device=self._memory)
        blocks = {rank: self.attendance.blocks[rank] for rank in self.attendance.placement.ranks(WORKER)}
        receives = [dist.P2POp(dist.irecv, self._rows[ids[0] : ids[-1] + 1], rank) for rank, ids in blocks.items()]
        await self._collect(partial(_transfer, receives))
        self.traffic.add(bytes_in=self._rows.nbytes)
        return replace(announced, rows=self._rows.to(self._device, torch.float32))

    def all_reduce(self, rows: torch.Tensor, overwrite: bool = False) -> BucketedMean:
        moved = 2 * (len(self._members) - 1) * rows[0].nbytes // len(self._members)  # a ring's
        self.traffic.add(bytes_in=moved, bytes_out=moved)
        return BucketedMean(self._calls, rows, len(self.attendance.workers), self._memory, overwrite)

    async def close(self, failed: bool = False) -> None:
        if dist.is_initialized():
            with suppress(KuiperError):  # the failure has been reported
                await self._collect(dist.destroy_process_group)
        self._calls.end()
        await super().close(failed)

    async def _collect(self, function: Callable[[], Any]) -> None:
        await asyncio.wrap_future(self._calls.submit(function))


def _transfer(operations: list[dist.P2POp]) -> None:
    """Send or receive as one batch, so that NCCL uses the communicator of the group at both ends."""
    for work in dist.batch_isend_irecv(operations):
        work.wait()
